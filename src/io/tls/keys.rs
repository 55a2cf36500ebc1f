//! The traffic keys of TLS 1.3 (RFC 8446, 7.1 to 7.3). OpenSSL negotiates the secrets and reports them through its key log
//! callback; *ring* derives the keys and implements the ciphers.

use std::sync::{LazyLock, Mutex, PoisonError};

use openssl::ex_data::Index;
use openssl::ssl::{Ssl, SslContextBuilder, SslRef};
use ring::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{self, KeyType};

/// The first application traffic secrets of a connection: the client's and the server's.
type Secrets = Mutex<[Vec<u8>; 2]>;

static SECRETS: LazyLock<Index<Ssl, Secrets>> =
    LazyLock::new(|| Ssl::new_ex_index().expect("OpenSSL can allocate an index"));

/// Makes the connections of a context keep their secrets, so that their records can be processed in place.
pub fn capture_secrets(context: &mut SslContextBuilder) {
    context.set_keylog_callback(|ssl, line| {
        let mut fields = line.split(' ');
        let side = match fields.next() {
            Some("CLIENT_TRAFFIC_SECRET_0") => 0,
            Some("SERVER_TRAFFIC_SECRET_0") => 1,
            _ => return,
        };
        if let Some(secrets) = ssl.ex_data(*SECRETS)
            && let Some(secret) = fields.nth(1).and_then(from_hex)
        {
            secrets.lock().unwrap_or_else(PoisonError::into_inner)[side] = secret;
        }
    });
}

/// Gives a connection the storage for [`capture_secrets`].
pub(super) fn prepare(ssl: &mut SslRef) {
    ssl.set_ex_data(*SECRETS, Secrets::default());
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// The key of one direction. Each call to `seal` or `open` consumes one sequence number, so no nonce is used twice.
pub(super) struct Key {
    key: LessSafeKey,
    iv: [u8; aead::NONCE_LEN],
    sequence: u64,
    secret: Vec<u8>,
    hash: hkdf::Algorithm,
}

impl Key {
    /// The client's and the server's key after a handshake. `None` unless it negotiated TLS 1.3 with AES-GCM or ChaCha20.
    pub fn of_connection(ssl: &SslRef) -> Option<[Key; 2]> {
        let (cipher, hash) = match ssl.current_cipher()?.name() {
            "TLS_AES_128_GCM_SHA256" => (&aead::AES_128_GCM, hkdf::HKDF_SHA256),
            "TLS_AES_256_GCM_SHA384" => (&aead::AES_256_GCM, hkdf::HKDF_SHA384),
            "TLS_CHACHA20_POLY1305_SHA256" => (&aead::CHACHA20_POLY1305, hkdf::HKDF_SHA256),
            _ => return None,
        };
        let secrets = std::mem::take(&mut *ssl.ex_data(*SECRETS)?.lock().ok()?);
        let is_complete = secrets.iter().all(|secret| secret.len() == hash.len());
        is_complete.then(|| secrets.map(|secret| Key::new(cipher, hash, secret)))
    }

    pub fn new(cipher: &'static aead::Algorithm, hash: hkdf::Algorithm, secret: Vec<u8>) -> Key {
        let key = expand_label(hash, &secret, b"key", cipher.key_len());
        let iv = expand_label(hash, &secret, b"iv", aead::NONCE_LEN);
        Key {
            key: LessSafeKey::new(UnboundKey::new(cipher, &key).expect("it has the right length")),
            iv: iv.try_into().expect("it has the right length"),
            sequence: 0,
            secret,
            hash,
        }
    }

    /// Switches to the next key, after a KeyUpdate message.
    pub fn update(&mut self) {
        let secret = expand_label(self.hash, &self.secret, b"traffic upd", self.hash.len());
        *self = Key::new(self.key.algorithm(), self.hash, secret);
    }

    /// The number of records under this key so far.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    #[inline]
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        for (byte, digit) in nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()) {
            *byte ^= digit;
        }
        self.sequence += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts the body of a record in place.
    #[inline]
    pub fn seal(&mut self, header: &[u8], body: &mut [u8]) -> aead::Tag {
        let nonce = self.next_nonce();
        self.key
            .seal_in_place_separate_tag(nonce, Aad::from(header), body)
            .expect("a record is short enough for every cipher")
    }

    /// Decrypts the body of a record in place. `None` if it is not authentic.
    #[inline]
    pub fn open<'a>(&mut self, header: &[u8], body: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let nonce = self.next_nonce();
        self.key.open_in_place(nonce, Aad::from(header), body).ok()
    }
}

/// HKDF-Expand-Label with an empty context.
fn expand_label(hash: hkdf::Algorithm, secret: &[u8], label: &[u8], length: usize) -> Vec<u8> {
    struct Length(usize);
    impl KeyType for Length {
        fn len(&self) -> usize {
            self.0
        }
    }
    const PREFIX: &[u8] = b"tls13 ";
    let lengths = [0, length as u8, (PREFIX.len() + label.len()) as u8];
    let mut output = vec![0; length];
    hkdf::Prk::new_less_safe(hash, secret)
        .expand(&[&lengths, PREFIX, label, &[0]], Length(length))
        .and_then(|expanded| expanded.fill(&mut output))
        .expect("the output is at most one hash long");
    output
}
