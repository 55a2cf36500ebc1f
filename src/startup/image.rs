//! The defaults that differ in the container image.
//!
//! The image is recognized by a file that the Dockerfile creates. An option from the entry point or an environment variable
//! would be lost when Kubernetes's `command:` or a supervisor starts the server, and an option would override the
//! configuration file.

use std::path::Path;

use slotwise_foundation::config::{Config, LoadError, Loaded, Origin, Source, Surroundings, load};

const MARKER: &str = "/usr/local/share/slotwise/container-image";

/// Loads `sources`, on top of the image's defaults if the server runs in the image.
pub(super) fn load_with_defaults(
    sources: &[Source<'_>],
    surroundings: &mut dyn Surroundings,
) -> Result<Loaded, LoadError> {
    if !Path::new(MARKER).exists() {
        return load(sources, surroundings);
    }
    let mut load_after = |text: &'static [u8]| {
        let origin = Origin::File("the container image defaults");
        let sources = [&[Source { origin, text }], sources].concat();
        load(&sources, surroundings)
    };
    // Clients come from outside the container, so they cannot use the loopback interface.
    let loaded = load_after(b"protected-mode private\n")?;
    // Port 9121 stays free for an exporter sidecar, unless `http-bind` asks for HTTP.
    match loaded.config.http_bind == Config::default().http_bind {
        true => Ok(loaded),
        false => load_after(b"protected-mode private\nhttp-port 9121\n"),
    }
}
