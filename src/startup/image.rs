//! The defaults that differ in the container image.
//!
//! The image is recognized by a file that the Dockerfile creates. An option from the entry point or an environment variable
//! would be lost when Kubernetes's `command:` or a supervisor starts the server, and an option would override the
//! configuration file.

use std::path::Path;

use slotwise_foundation::config::Config;

const MARKER: &str = "/usr/local/share/slotwise/container-image";

/// Whether the server runs in the image.
pub(super) fn is_inside() -> bool {
    Path::new(MARKER).exists()
}

/// The lines that precede the configuration file of a server with this configuration. There are none outside the image.
pub(super) fn defaults(config: &Config) -> &'static [u8] {
    if !is_inside() {
        return b"";
    }
    // Clients come from outside the container, so they cannot use the loopback interface.
    // Port 9121 stays free for an exporter sidecar, unless `http-bind` asks for HTTP.
    match config.http_bind == Config::default().http_bind {
        true => b"protected-mode private\n",
        false => b"protected-mode private\nhttp-port 9121\n",
    }
}
