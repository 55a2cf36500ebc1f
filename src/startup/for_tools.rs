//! Reads a server's configuration for `slotwise-dump`, with the parser, includes and defaults of startup.

use slotwise_foundation::base::words;
use slotwise_foundation::config::Invocation;
use slotwise_recovery::backup::ServerConfig;

use super::read_config::read_config;

/// The configuration of a server that is started with these arguments.
pub fn config_of(arguments: &[Vec<u8>]) -> Result<ServerConfig, String> {
    let Invocation::Run(line) = Invocation::parse(arguments) else {
        return Err("These arguments do not start a server".to_owned());
    };
    // The loaded configuration cannot tell whether `dir` was absolute, since a relative one is joined to our working directory.
    let mut is_dir_known = false;
    let (loaded, _) = read_config(&line, &mut |_, _, line| {
        if let Some([name, path]) = words::split(line).as_deref() {
            is_dir_known |= name.eq_ignore_ascii_case(b"dir") && path.starts_with(b"/");
        }
        false
    })?;
    Ok(ServerConfig {
        config: loaded.config,
        is_dir_known,
    })
}
