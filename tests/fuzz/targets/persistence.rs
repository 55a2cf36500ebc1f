//! Fuzz targets for snapshots, the AOF and backups.

use std::io;
use std::sync::Arc;

use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_recovery::executor::Executor;
use slotwise_recovery::history::parse_time;
use slotwise_store::keyspace::{Keyspace, Value};
use slotwise_store::persistence::aof::journal;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::aof::reader::{Item, LogReader};
use slotwise_store::persistence::aof::recovery::Survey;
use slotwise_store::persistence::aof::redis_set::RedisManifest;
use slotwise_store::persistence::compression::decompress;
use slotwise_store::persistence::rdb::{self, Content, Event, Problem, Reader};
use slotwise_store::persistence::snapshot_input::SnapshotInput;

/// Foreign bytes after a value type are refused, or are a value that is sound and that reads back from what we write.
/// Version and checksum are put behind them, so that no time is lost on guessing those.
pub fn rdb_payload(data: &[u8]) {
    let limits = rdb::Limits::of(&Config::default());
    let sealed = rdb::seal(data.to_vec());
    let Ok(content) = rdb::restore(&sealed, &limits, true) else {
        return;
    };
    check_content(&content);
    let written = content.with_new(|value| rdb::dump(&value.payload(), true));
    assert!(
        rdb::restore(&written, &limits, true).is_ok(),
        "what is written reads back"
    );
}

fn check_content(content: &Content) {
    let Content::Value(value) = content else {
        return;
    };
    match &**value {
        Value::List(list) => list.check(),
        Value::Set(set) => set.check(),
        Value::Hash(hash) => hash.check(),
        Value::Json(document) => document.check(),
        Value::Zset(zset) => zset.check(),
        Value::Stream(stream) => stream.check(),
        _ => {} // other types have targets of their own
    }
}

/// A file is refused at the same place, or gives the same keys, however it is cut into pieces.
pub fn rdb_file(data: &[u8]) {
    let Some((&cut, file)) = data.split_first() else {
        return;
    };
    let whole = file_keys(file, usize::MAX, false);
    assert_eq!(file_keys(file, 1 + usize::from(cut), false), whole);
    let raw = file_keys(file, 1 + usize::from(cut), true);
    assert_eq!(
        raw.1.is_none(),
        whole.1.is_none(),
        "raw values are the same values"
    );
    if whole.1.is_none() {
        assert_eq!(raw.0, whole.0);
    }
}

/// The keys with what they hold, and the problem that ended the reading.
fn file_keys(file: &[u8], piece: usize, raw: bool) -> (Vec<String>, Option<Problem>) {
    let limits = rdb::Limits::of(&Config::default());
    let mut reader = Reader::new(limits, true);
    if raw {
        reader = reader.leave_raw();
    }
    let (mut pieces, mut keys) = (file.chunks(piece.min(file.len()).max(1)), Vec::new());
    loop {
        match reader.next_event() {
            Err(problem) => return (keys, Some(problem)),
            Ok(Event::End) => return (keys, None),
            Ok(Event::More) => match pieces.next() {
                Some(piece) => reader.feed(piece),
                None => reader.end(),
            },
            Ok(Event::Key(mut loaded)) => {
                if let Content::Raw(value) = &loaded.content {
                    match value.decode(&limits) {
                        Ok(content) => loaded.content = content,
                        Err(problem) => return (keys, Some(problem)),
                    }
                }
                check_content(&loaded.content);
                keys.push(format!("{loaded:?}"));
            }
            Ok(_) => {}
        }
    }
}

/// A log of any bytes: what is read of it does not depend on how the bytes come, and surveying ends where reading does. What
/// can be read is run over a shard, which stays whole.
pub fn log(data: &[u8]) {
    slotwise::declare_commands();
    let whole = items(data, data.len().max(1));
    assert_eq!(items(data, 7), whole, "in pieces");
    let mut survey = Survey::default();
    if let Ok(is_whole) = survey.read(0, data) {
        assert!(survey.end().offset <= data.len() as u64);
        assert!(
            !is_whole || whole.1.is_empty(),
            "it ends where it cannot be read"
        );
    }
    let config = Arc::new(Config::default());
    let keyspace = Keyspace::new(0, 1, config.databases as usize);
    let mut executor = Executor::new(keyspace, &config, 1_700_000_000_000);
    for request in &whole.0 {
        let owned: OwnedArgs = request.iter().map(Vec::as_slice).collect();
        if executor.take(&owned.args(Default::default())).is_err() {
            break;
        }
    }
    executor.into_keyspace().0.check();
}

/// The commands of a log that is read in pieces, and what ended the reading.
fn items(data: &[u8], piece: usize) -> (Vec<Vec<Vec<u8>>>, String) {
    struct Pieces<'a>(&'a [u8], usize);
    impl std::io::Read for Pieces<'_> {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            let count = self.1.min(self.0.len()).min(into.len());
            let (first, rest) = self.0.split_at(count);
            into[..count].copy_from_slice(first);
            self.0 = rest;
            Ok(count)
        }
    }
    let mut reader = LogReader::new(Pieces(data, piece), 0);
    let mut all = Vec::new();
    loop {
        match reader.next_item() {
            Ok(Some(Item::Command(args))) => {
                all.push(args.iter_from(0).map(<[u8]>::to_vec).collect());
            }
            Ok(Some(Item::Annotation(_))) => {}
            Ok(None) => return (all, String::new()),
            Err(problem) => return (all, problem.to_string()),
        }
    }
}

/// Manifests, ours and Redis's: one that is read says the same again.
pub fn manifest(data: &[u8]) {
    let _ = RedisManifest::parse(data);
    let _ = journal::format::read([data, &data[data.len() / 2..]], 2);
    let text = String::from_utf8_lossy(data);
    if let Ok(manifest) = Manifest::parse(&text) {
        assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest));
    }
}

/// The `--time` of slotwise-dump is parsed or refused, whatever whitespace surrounds it.
pub fn time(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    assert_eq!(parse_time(&text), parse_time(&format!(" {text}\n")));
}

/// A compressed backup is decoded or refused.
pub fn compressed(data: &[u8]) {
    if let Ok(input) = decompress(Box::new(io::Cursor::new(data.to_vec()))) {
        let _ = io::copy(&mut io::Read::take(input, 1 << 20), &mut io::sink());
    }
}

/// A snapshot that Valkey has compressed is decoded or refused. A frame that is accepted ends within the file.
pub fn compressed_snapshot(data: &[u8]) {
    let Ok(mut input) = SnapshotInput::open(data) else {
        return;
    };
    let mut reader = Reader::new(rdb::Limits::of(&Config::default()), true);
    let mut chunk = [0; 4096];
    // A few bytes can expand to gigabytes, so only the beginning is read.
    let mut chunks_left = 256;
    loop {
        match reader.next_event() {
            Ok(Event::More) => match io::Read::read(&mut input, &mut chunk) {
                Ok(0) => reader.end(),
                Ok(count) if chunks_left > 0 => {
                    chunks_left -= 1;
                    reader.feed(&chunk[..count]);
                }
                _ => return,
            },
            Ok(Event::End) => break,
            Ok(_) => {}
            Err(_) => return,
        }
    }
    if let Ok(end_offset) = input.finish(reader.offset()) {
        assert!(end_offset <= data.len() as u64);
    }
}
