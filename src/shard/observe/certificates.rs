//! INFO's section `tls`: when the certificates in use expire. The fields are Valkey's (9.1).

use super::info::{Facts, Lines};

/// Writes the section, which is empty if TLS is not in use.
pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let Some(context) = facts.server.tls.get() else {
        return;
    };
    let known = [
        ("server", Some(&context.server)),
        ("client", context.client.as_ref()),
        ("ca", context.authority.as_ref()),
    ];
    for (whose, certificate) in known {
        if let Some(certificate) = certificate {
            let left_s = (certificate.until_s - facts.now_us / 1_000_000).max(0);
            lines.put(&format!("tls_{whose}_cert_serial"), &certificate.serial);
            lines.put(&format!("tls_{whose}_cert_expires_in_seconds"), left_s);
        }
    }
}
