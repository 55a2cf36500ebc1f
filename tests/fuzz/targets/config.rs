//! Fuzz targets for configuration files and the command line.

use slotwise_foundation::base::words;
use slotwise_foundation::config::{
    Config, Invocation, Origin, Rewrite, Source, Surroundings, load,
};

/// A configuration's surroundings without files.
struct Nowhere;

impl Surroundings for Nowhere {
    fn include(
        &mut self,
        _directory: &[u8],
        _pattern: &[u8],
    ) -> Result<Vec<(String, Vec<u8>)>, String> {
        Ok(Vec::new())
    }

    fn is_command(&self, name: &str) -> bool {
        name.len() < 4
    }

    fn check_user(&self, _words: &[Vec<u8>], _is_duplicate: bool) -> Result<(), String> {
        Ok(())
    }

    fn check_role(&self, _words: &[Vec<u8>], _is_duplicate: bool) -> Result<(), String> {
        Ok(())
    }

    fn working_directory(&self) -> Vec<u8> {
        b"/".to_vec()
    }
}

fn source(text: &[u8]) -> Source<'_> {
    Source {
        origin: Origin::File("fuzz.conf"),
        text,
    }
}

/// What CONFIG REWRITE writes into an empty file. Its error is ignored, because the text must be loadable even then.
fn rewrite(config: &Config) -> Vec<u8> {
    let mut rewrite = Rewrite::new(b"", config, false);
    let _ = rewrite.settle(|text| match load(&[source(text)], &mut Nowhere) {
        Ok(loaded) => Ok(loaded.config),
        Err(error) => Err(error.to_string()),
    });
    rewrite.text(&[])
}

/// What CONFIG REWRITE writes for what it has written.
fn rewritten(text: &[u8]) -> Vec<u8> {
    match load(&[source(text)], &mut Nowhere) {
        Ok(loaded) => rewrite(&loaded.config),
        Err(error) => panic!("CONFIG REWRITE wrote what cannot be read: {error}"),
    }
}

/// Any text is read or refused with its line; what was read survives being written and read again.
pub fn config_text(data: &[u8]) {
    match load(&[source(data)], &mut Nowhere) {
        Ok(loaded) => {
            let written = rewrite(&loaded.config);
            // An empty word at the end of a list is lost in the first round, as in Redis; then nothing changes any more.
            let twice = rewritten(&written);
            let thrice = rewritten(&twice);
            assert_eq!(
                String::from_utf8_lossy(&thrice),
                String::from_utf8_lossy(&twice)
            );
        }
        Err(error) => {
            assert!(error.line_number >= 1 && !error.reason.is_empty());
            let lines =
                words::text_of(data).map_or(1, |text| text.split(|byte| *byte == b'\n').count());
            assert!(error.line_number <= lines);
        }
    }
    let mut quoted = Vec::new();
    words::quote(&mut quoted, data);
    assert_eq!(
        words::split(&quoted),
        Some(vec![data.to_vec()]),
        "quoting is undone by splitting"
    );
}

/// Arguments parted by NUL bytes are understood or refused.
pub fn command_line(data: &[u8]) {
    let arguments: Vec<Vec<u8>> = data.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    if let Invocation::Run(line) = Invocation::parse(&arguments) {
        let _ = load(&[source(&line.options)], &mut Nowhere);
    }
}
