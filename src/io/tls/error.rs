//! Why a configuration or a handshake failed, worded for the log.

use std::fmt;

use openssl::error::ErrorStack;
use openssl::ssl::SslRef;
use openssl::x509::X509VerifyResult;
use openssl_sys::{X509_V_ERR_CERT_HAS_EXPIRED, X509_V_ERR_CERT_NOT_YET_VALID};

/// OpenSSL's reason code for a missing client certificate.
const SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE: i32 = 199;
/// OpenSSL reports an alert from the peer as 1000 plus the alert's number.
const ALERT_REASONS: std::ops::Range<i32> = 1000..1256;

/// Why the `tls-` directives cannot be applied.
#[derive(Debug, PartialEq, Eq)]
pub struct ContextError(pub(super) String);

impl fmt::Display for ContextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ContextError {}

impl From<ErrorStack> for ContextError {
    fn from(errors: ErrorStack) -> Self {
        ContextError(format!("OpenSSL failed: {}", reasons(&errors)))
    }
}

/// Why a handshake failed.
#[derive(Debug)]
pub enum Failure {
    /// The peer does not use TLS; holds its first bytes.
    Plain(Vec<u8>),
    /// The peer sent no certificate, and one is required.
    NoCertificate,
    /// The peer's certificate was rejected.
    Certificate(X509VerifyResult),
    /// The peer aborted the handshake with an alert.
    Alert(ErrorStack),
    /// Any other error, such as no common version or cipher.
    Protocol(ErrorStack),
    /// The peer closed the connection.
    Ended,
    /// The handshake timed out.
    Late,
}

impl Failure {
    /// The number of values that `cause` returns.
    pub const CAUSES: usize = 7;

    /// Explains an error of OpenSSL.
    pub fn of(error: &openssl::ssl::Error, ssl: &SslRef) -> Self {
        let Some(errors) = error.ssl_error() else {
            return Failure::Ended;
        };
        let mut codes = errors.errors().iter().map(|error| error.reason_code());
        if ssl.verify_result() != X509VerifyResult::OK {
            Failure::Certificate(ssl.verify_result())
        } else if codes.any(|code| code == SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE) {
            Failure::NoCertificate
        } else if received_alert(errors).is_some() {
            Failure::Alert(errors.clone())
        } else {
            Failure::Protocol(errors.clone())
        }
    }

    /// The category for rate-limiting the log, so that a frequent failure does not hide a different one.
    pub fn cause(&self) -> usize {
        match self {
            Failure::Plain(_) => 0,
            Failure::Ended | Failure::Late => 1,
            Failure::NoCertificate => 2,
            Failure::Certificate(result) => match result.as_raw() {
                X509_V_ERR_CERT_HAS_EXPIRED | X509_V_ERR_CERT_NOT_YET_VALID => 3,
                _ => 4,
            },
            Failure::Alert(_) => 5,
            Failure::Protocol(_) => 6,
        }
    }
}

impl From<ErrorStack> for Failure {
    fn from(errors: ErrorStack) -> Self {
        Failure::Protocol(errors)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Plain(bytes) => {
                let shown = bytes.escape_ascii();
                write!(f, "the peer does not speak TLS: it sent '{shown}'")
            }
            Failure::NoCertificate => f.write_str("peer sent no certificates"),
            Failure::Certificate(result) => write!(f, "invalid peer certificate: {result}"),
            Failure::Alert(errors) => write!(f, "received fatal alert: {}", reasons(errors)),
            Failure::Protocol(errors) => f.write_str(&reasons(errors)),
            Failure::Ended => f.write_str("the peer closed the connection during the handshake"),
            Failure::Late => f.write_str("the handshake timed out"),
        }
    }
}

/// The number of the peer's fatal alert, if one caused these errors.
pub(super) fn received_alert(errors: &ErrorStack) -> Option<u8> {
    let mut codes = errors.errors().iter().map(|error| error.reason_code());
    let code = codes.find(|code| ALERT_REASONS.contains(code))?;
    u8::try_from(code - ALERT_REASONS.start).ok()
}

/// OpenSSL's messages without their source locations.
pub(super) fn reasons(errors: &ErrorStack) -> String {
    let mut reasons: Vec<_> = errors
        .errors()
        .iter()
        .filter_map(|error| error.reason())
        .collect();
    reasons.dedup();
    match reasons.is_empty() {
        true => errors.to_string(),
        false => reasons.join(", "),
    }
}
