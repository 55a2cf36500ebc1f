//! Loads certificates and private keys from PEM files, and extracts the fields that the server shows or uses.

use std::path::{Path, PathBuf};

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::ssl::SslContextBuilder;
use openssl::x509::{X509, X509Ref};

use slotwise_foundation::config::Config;

use super::error::{ContextError, reasons};
use super::ffi;
use super::files::Files;

/// A certificate, as INFO shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The start of its validity, in Unix seconds.
    pub from_s: i64,
    /// The end of its validity, in Unix seconds.
    pub until_s: i64,
}

impl Facts {
    pub(super) fn of(certificate: &X509Ref) -> Option<Self> {
        let unix_s = |time: &Asn1TimeRef| {
            let elapsed = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
            Some(i64::from(elapsed.days) * 86_400 + i64::from(elapsed.secs))
        };
        let serial = certificate.serial_number().to_bn().ok()?;
        Some(Facts {
            serial: serial.to_hex_str().ok()?.to_string(),
            from_s: unix_s(certificate.not_before())?,
            until_s: unix_s(certificate.not_after())?,
        })
    }
}

/// The subject's first common name in UTF-8. A name that contains NUL is unusable: truncated, it could name another user.
pub(super) fn common_name(certificate: &X509Ref) -> Option<Vec<u8>> {
    let mut names = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
    let name = names.next()?.data().to_string().ok()?;
    (!name.is_empty() && !name.contains('\0')).then(|| name.into_bytes())
}

/// A certificate with its issuers and its private key.
pub(super) struct Identity {
    path: PathBuf,
    leaf: X509,
    issuers: Vec<X509>,
    key: PKey<Private>,
    pub facts: Facts,
}

impl Identity {
    pub fn load(
        files: &mut Files,
        path: &Path,
        key_path: &Path,
        password: &[u8],
    ) -> Result<Self, ContextError> {
        let bad = |error: &str| failed("load certificate", path, error);
        let bad_key = |error: &str| failed("load private key", key_path, error);
        let mut issuers = certificates(files, path).map_err(|error| bad(&error))?;
        let leaf = issuers.remove(0);
        let facts = Facts::of(&leaf).ok_or_else(|| bad("invalid validity period"))?;
        let public = leaf.public_key().map_err(|errors| bad(&reasons(&errors)))?;
        let key = private_key(files, key_path, password).map_err(|error| bad_key(&error))?;
        if !public.public_eq(&key) {
            return Err(bad_key(
                "key values mismatch: it belongs to another certificate",
            ));
        }
        Ok(Identity {
            path: path.to_owned(),
            leaf,
            issuers,
            key,
            facts,
        })
    }

    /// Makes a context present this identity. If the file had no issuers, OpenSSL completes the chain from the trusted CAs.
    pub fn install(&self, context: &mut SslContextBuilder) -> Result<(), ContextError> {
        let bad = |errors| failed("load certificate", &self.path, &reasons(&errors));
        context.set_certificate(&self.leaf).map_err(bad)?;
        for issuer in &self.issuers {
            ffi::add_chain_certificate(context, issuer).map_err(bad)?;
        }
        context.set_private_key(&self.key).map_err(bad)
    }
}

/// The certificates in `tls-ca-cert-file` and `tls-ca-cert-dir`. The directory is read now, so that handshakes need no disk.
pub(super) fn trusted(files: &mut Files, config: &Config) -> Result<Vec<X509>, ContextError> {
    const ACTION: &str = "configure CA certificate(s) file/directory";
    let mut trusted = Vec::new();
    if let Some(path) = &config.tls_ca_cert_file {
        trusted = certificates(files, path).map_err(|error| failed(ACTION, path, &error))?;
    }
    // OpenSSL takes a list separated by colons.
    let directories = config
        .tls_ca_cert_dir
        .iter()
        .flat_map(std::env::split_paths);
    let mut missing = Vec::new();
    for directory in directories {
        match hashed_certificates(files, &directory) {
            Ok(found) => trusted.extend(found),
            Err(error) if matches!(directory.try_exists(), Ok(false)) => {
                missing.push(failed(ACTION, &directory, &error));
            }
            Err(error) => return Err(failed(ACTION, &directory, &error)),
        }
    }
    // As in Redis, a missing directory does not stop a server that has other CAs.
    for error in missing {
        if trusted.is_empty() {
            return Err(error);
        }
        log::warn!("{error}");
    }
    let is_root = |ca: &X509| {
        ca.subject_name()
            .try_cmp(ca.issuer_name())
            .is_ok_and(|order| order.is_eq())
    };
    if !trusted.is_empty() && !trusted.iter().any(is_root) {
        log::warn!(
            "No trusted CA certificate is self-signed. If peers are rejected, add the root CA to tls-ca-cert-file."
        );
    }
    Ok(trusted)
}

/// The certificates that OpenSSL finds in a directory: those in files named by the hash of a subject that they hold.
fn hashed_certificates(files: &mut Files, directory: &Path) -> Result<Vec<X509>, String> {
    let mut found = Vec::new();
    for path in files.hashed(directory)? {
        let in_file = certificates(files, &path).unwrap_or_default();
        let stem = path.file_stem().unwrap_or_default();
        let has_hash = |ca: &X509| *stem == *format!("{:08x}", ca.subject_name_hash());
        if in_file.iter().any(has_hash) {
            found.extend(in_file);
        }
    }
    if found.is_empty() {
        log::warn!(
            "tls-ca-cert-dir: '{}' has no hashed file names. Run 'openssl rehash' there.",
            directory.display()
        );
    }
    Ok(found)
}

fn failed(action: &str, path: &Path, error: &str) -> ContextError {
    ContextError(format!("Failed to {action}: {}: {error}", path.display()))
}

/// The certificates in a file: at least one.
fn certificates(files: &mut Files, path: &Path) -> Result<Vec<X509>, String> {
    let mut found = Vec::new();
    for block in blocks(&files.read(path)?, "CERTIFICATE-----") {
        match ffi::certificate_from_pem(block.as_bytes()) {
            Ok(certificate) => found.push(certificate),
            Err(errors) => log::warn!(
                "Skipping a corrupt certificate in {}: {}",
                path.display(),
                reasons(&errors)
            ),
        }
    }
    match found.is_empty() {
        true => Err("no certificate in PEM form".to_owned()),
        false => Ok(found),
    }
}

/// The first private key in a file.
fn private_key(files: &mut Files, path: &Path, password: &[u8]) -> Result<PKey<Private>, String> {
    let blocks = blocks(&files.read(path)?, "PRIVATE KEY-----");
    let block = blocks.first().ok_or("no private key in PEM form")?;
    if password.contains(&0) {
        return Err("the password contains a NUL byte".to_owned());
    }
    PKey::private_key_from_pem_passphrase(block.as_bytes(), password).map_err(|errors| {
        match (block.contains("ENCRYPTED"), password.is_empty()) {
            (true, true) => "it is encrypted, and no password is configured for it".to_owned(),
            (true, false) => format!("bad decrypt: check the password ({})", reasons(&errors)),
            (false, _) => reasons(&errors),
        }
    })
}

/// The PEM blocks whose first line ends with `suffix`, for OpenSSL to decode. Removes the byte order marks, indentation and
/// blank lines that editors and templates add.
fn blocks(text: &[u8], suffix: &str) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    let lines = text
        .lines()
        .map(|line| line.trim_start_matches('\u{feff}').trim());
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    // The header of a traditional encrypted key must end with a blank line.
    let end = |line: &str| {
        if line.starts_with("DEK-Info:") {
            "\n\n"
        } else {
            "\n"
        }
    };
    lines
        .chunk_by(|_, next| !next.starts_with("-----BEGIN "))
        .filter(|block| block[0].starts_with("-----BEGIN ") && block[0].ends_with(suffix))
        .map(|block| block.iter().flat_map(|line| [line, end(line)]).collect())
        .collect()
}
