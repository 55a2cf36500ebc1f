//! Translates the `tls-` directives into OpenSSL contexts.
//!
//! Certificate verification uses OpenSSL's defaults, as Redis does: the chain must end at a trusted root and suit the peer's
//! role. Host names are not checked, because nodes are known by address and move.

use openssl::error::ErrorStack;
use openssl::ssl::{
    SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslSessionCacheMode,
    SslVerifyMode,
};
use openssl::x509::X509;

use slotwise_foundation::config::{Config, TlsAuthClients};

use super::certificate::Identity;
use super::error::{ContextError, reasons};
use super::{ffi, keys};

/// Clients get the names of the trusted CAs to select a certificate by. A larger list is omitted: the protocol allows 64 KB, and
/// Java clients 32 KB for the whole message.
const CA_NAMES_BYTES_MAX: usize = 24 << 10;
/// The size of the session cache if `tls-session-cache-size` is 0.
const SESSIONS_MAX: i32 = 1 << 20;

/// The settings for accepted connections.
pub type Serving = SslContext;
/// The settings for outgoing connections.
pub type ClientConfig = SslContext;

/// Each context has its own session cache and ticket keys, so a session cannot be resumed under stricter settings.
pub(super) fn serving(
    config: &Config,
    identity: &Identity,
    trusted: &[X509],
    auth: TlsAuthClients,
    resumable: bool,
) -> Result<Serving, ContextError> {
    let mut context = builder(config, Some(identity), trusted)?;
    context.set_verify(match auth {
        TlsAuthClients::No => SslVerifyMode::NONE,
        TlsAuthClients::Optional => SslVerifyMode::PEER,
        TlsAuthClients::Yes => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
    });
    let size = |ca: &X509| ca.subject_name().to_der().map(|name| name.len() + 2);
    if trusted.iter().map(size).sum::<Result<usize, _>>()? <= CA_NAMES_BYTES_MAX {
        for ca in trusted {
            context.add_client_ca(ca)?;
        }
    }
    if config.tls_prefer_server_ciphers {
        context.set_options(SslOptions::CIPHER_SERVER_PREFERENCE);
    }
    ffi::set_dh_auto(&mut context);
    context.set_session_id_context(b"slotwise")?;
    let resumable = resumable && config.tls_session_cache_timeout_s > 0;
    context.set_num_tickets(usize::from(resumable))?;
    if resumable {
        context.set_session_cache_size(match config.tls_session_cache_size {
            0 => SESSIONS_MAX,
            size => i32::try_from(size).unwrap_or(i32::MAX),
        });
        ffi::set_session_timeout(&mut context, config.tls_session_cache_timeout_s);
    } else {
        context.set_session_cache_mode(SslSessionCacheMode::OFF);
        context.set_options(SslOptions::NO_TICKET);
    }
    Ok(context.build())
}

pub(super) fn outgoing(
    config: &Config,
    identity: Option<&Identity>,
    trusted: &[X509],
) -> Result<ClientConfig, ContextError> {
    let mut context = builder(config, identity, trusted)?;
    context.set_verify(SslVerifyMode::PEER);
    context.set_options(SslOptions::NO_TICKET);
    Ok(context.build())
}

fn builder(
    config: &Config,
    identity: Option<&Identity>,
    trusted: &[X509],
) -> Result<SslContextBuilder, ContextError> {
    let mut context = SslContext::builder(SslMethod::tls())?;
    // A renegotiation would run a handshake on a data core.
    context.set_options(SslOptions::NO_RENEGOTIATION | SslOptions::NO_COMPRESSION);
    context.set_options(disabled_versions(&config.tls_protocols)?);
    context.set_mode(SslMode::RELEASE_BUFFERS);
    keys::capture_secrets(&mut context);
    for ca in trusted {
        context.cert_store_mut().add_cert(ca.clone())?;
    }
    set_list("ciphers", &config.tls_ciphers, |list| {
        context.set_cipher_list(list)
    })?;
    set_list("ciphersuites", &config.tls_ciphersuites, |list| {
        context.set_ciphersuites(list)
    })?;
    // After the cipher list, whose @SECLEVEL decides which certificates are too weak.
    if let Some(identity) = identity {
        identity.install(&mut context)?;
    }
    Ok(context)
}

/// Applies a cipher list. An empty one keeps OpenSSL's default.
fn set_list(
    name: &str,
    list: &str,
    set: impl FnOnce(&str) -> Result<(), ErrorStack>,
) -> Result<(), ContextError> {
    let result = match list {
        "" => Ok(()),
        _ if list.contains('\0') => Err("it contains a NUL byte".to_owned()),
        _ => set(list).map_err(|errors| reasons(&errors)),
    };
    result.map_err(|reason| {
        let list = list.escape_debug();
        ContextError(format!(
            "Failed to configure {name}: {list}: {reason}. 'openssl ciphers -v' lists the names."
        ))
    })
}

/// TLS 1.0 and 1.1 (deprecated by RFC 8996) may be listed in `tls-protocols`, but stay disabled.
fn disabled_versions(protocols: &str) -> Result<SslOptions, ContextError> {
    let deprecated = SslOptions::NO_SSLV3 | SslOptions::NO_TLSV1 | SslOptions::NO_TLSV1_1;
    if protocols.trim_ascii().is_empty() {
        return Ok(deprecated);
    }
    let invalid = || {
        ContextError(
            "Invalid tls-protocols specified. Use a combination of 'TLSv1.2' and 'TLSv1.3'."
                .to_owned(),
        )
    };
    let all = deprecated | SslOptions::NO_TLSV1_2 | SslOptions::NO_TLSV1_3;
    let mut disabled = all;
    for name in protocols.to_ascii_lowercase().split_ascii_whitespace() {
        match name {
            "tlsv1" | "tlsv1.1" => {}
            "tlsv1.2" => disabled.remove(SslOptions::NO_TLSV1_2),
            "tlsv1.3" => disabled.remove(SslOptions::NO_TLSV1_3),
            _ => return Err(invalid()),
        }
    }
    (disabled != all).then_some(disabled).ok_or_else(invalid)
}
