//! Safe wrappers for the few OpenSSL functions that the `openssl` crate does not expose.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_long, c_void};
use std::ptr::null_mut;

use foreign_types::{ForeignType, ForeignTypeRef};
use openssl::error::ErrorStack;
use openssl::ssl::{SslContextBuilder, SslSessionRef, SslStream};
use openssl::x509::{X509, X509Ref};
use openssl_sys as sys;

const SSL_KEY_UPDATE_NOT_REQUESTED: c_int = 0;

// SAFETY: these match the declarations in OpenSSL 3's `ssl.h` and `pem.h`.
unsafe extern "C" {
    fn SSL_CTX_set_timeout(context: *mut sys::SSL_CTX, seconds: c_long) -> c_long;
    fn SSL_key_update(ssl: *mut sys::SSL, kind: c_int) -> c_int;
    fn SSL_SESSION_get_max_fragment_length(session: *const sys::SSL_SESSION) -> u8;
    fn PEM_read_bio_X509_AUX(
        source: *mut sys::BIO,
        reuse: *mut *mut sys::X509,
        callback: sys::pem_password_cb,
        password: *mut c_void,
    ) -> *mut sys::X509;
}

fn check(succeeded: bool) -> Result<(), ErrorStack> {
    succeeded.then_some(()).ok_or_else(ErrorStack::get)
}

/// Empties this thread's error queue. Successful calls can leave entries there, which OpenSSL would attribute to the next
/// connection that the thread reads from.
pub(super) fn clear_errors() {
    drop(ErrorStack::get());
}

/// Sets how long a session can be resumed.
pub(super) fn set_session_timeout(context: &mut SslContextBuilder, seconds: u64) {
    let seconds = i32::try_from(seconds).unwrap_or(i32::MAX);
    // SAFETY: the context is valid and borrowed exclusively.
    unsafe { SSL_CTX_set_timeout(context.as_ptr(), seconds.into()) };
}

/// Enables the DHE ciphers, with built-in parameters as strong as the certificate's key.
pub(super) fn set_dh_auto(context: &mut SslContextBuilder) {
    // SAFETY: the context is valid and borrowed exclusively.
    unsafe { sys::SSL_CTX_set_dh_auto(context.as_ptr(), 1) };
}

/// Appends to the certificate's chain. Unlike `add_extra_chain_cert`, this rejects a weak issuer now, not in every handshake.
pub(super) fn add_chain_certificate(
    context: &mut SslContextBuilder,
    issuer: &X509Ref,
) -> Result<(), ErrorStack> {
    let (context, issuer) = (context.as_ptr(), issuer.as_ptr().cast());
    // SAFETY: both pointers are valid. The argument 1 makes OpenSSL take its own reference (`SSL_CTX_add1_chain_cert`).
    check(unsafe { sys::SSL_CTX_ctrl(context, sys::SSL_CTRL_CHAIN_CERT, 1, issuer) } == 1)
}

/// Makes the next write on a TLS 1.3 connection switch to a new key.
pub(super) fn update_key<S>(stream: &mut SslStream<S>) -> Result<(), ErrorStack> {
    // SAFETY: the connection is valid and borrowed exclusively.
    check(unsafe { SSL_key_update(stream.ssl().as_ptr(), SSL_KEY_UPDATE_NOT_REQUESTED) } == 1)
}

/// Whether the peers agreed on smaller records (`max_fragment_length`, RFC 6066).
pub(super) fn limits_fragments(session: &SslSessionRef) -> bool {
    // SAFETY: the session is valid, and only read.
    let code = unsafe { SSL_SESSION_get_max_fragment_length(session.as_ptr()) };
    (1..=4).contains(&code)
}

/// Like `X509::from_pem`, but also reads a `TRUSTED CERTIFICATE` with its trust settings.
pub(super) fn certificate_from_pem(pem: &[u8]) -> Result<X509, ErrorStack> {
    openssl::init();
    let length = c_int::try_from(pem.len()).unwrap_or(c_int::MAX);
    let password = c"".as_ptr().cast_mut().cast(); // prevents a prompt on the terminal
    // SAFETY: the BIO reads at most `pem` and is freed here. The password is only read. We own a non-null result.
    unsafe {
        let source = sys::BIO_new_mem_buf(pem.as_ptr().cast(), length);
        check(!source.is_null())?;
        let certificate = PEM_read_bio_X509_AUX(source, null_mut(), None, password);
        sys::BIO_free_all(source);
        check(!certificate.is_null())?;
        Ok(X509::from_ptr(certificate))
    }
}
