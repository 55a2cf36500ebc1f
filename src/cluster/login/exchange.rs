//! The login between cluster nodes. Gossip can lead a node to any address, so the password must stay hidden from a listener that
//! does not know it, and the listener has to prove that it does.
//!
//! ```text
//! connecting node                             accepting node
//!   slotwise-login-1                     ->
//!                                        <-   challenge
//!   user, nonce, encrypted password      ->
//!                                        <-   proof, or a refusal
//! ```
//!
//! A server stores only the hashes of passwords, so the key and the proof are derived from the hash. The password itself is sent,
//! encrypted with that key, so that a hash from ACL LIST or from an ACL file is not enough to log in.

use ring::{aead, hmac};

use super::Message;
use slotwise_foundation::base::password;

/// The only field of the first message.
pub const REQUEST: &[u8] = b"slotwise-login-1";

/// Random bytes that are used in one login only.
pub type Nonce = [u8; 32];

/// A password is padded to a multiple of this many bytes, which hides its length.
const PADDED_BYTES: usize = 256;
/// The first byte of the padding. The others are zero.
const PADDING_START: u8 = 0x80;

/// The secret of one login, which only those can derive who know the password's hash.
#[derive(Debug)]
struct SessionKey(hmac::Key);

impl SessionKey {
    const ENCRYPTION: &[u8] = b"password";
    const PROOF: &[u8] = b"proof";

    fn new(hash: &[u8], challenge: &Nonce, nonce: &Nonce, user: &[u8]) -> Self {
        let transcript = [REQUEST, challenge, nonce, user].concat();
        let secret = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, hash), &transcript);
        SessionKey(hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref()))
    }

    /// The cipher and its nonce. The nonce can be constant, because the key encrypts only one message.
    fn cipher(&self) -> (aead::LessSafeKey, aead::Nonce) {
        let key = hmac::sign(&self.0, Self::ENCRYPTION);
        let key = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, key.as_ref());
        (
            aead::LessSafeKey::new(key.expect("the tag of HMAC-SHA256 has the length of a key")),
            aead::Nonce::assume_unique_for_key([0; aead::NONCE_LEN]),
        )
    }

    fn encrypt(&self, password: &[u8]) -> Vec<u8> {
        let mut bytes = [password, &[PADDING_START]].concat();
        bytes.resize(bytes.len().next_multiple_of(PADDED_BYTES), 0);
        let (key, nonce) = self.cipher();
        key.seal_in_place_append_tag(nonce, aead::Aad::empty(), &mut bytes)
            .expect("a password is far below the cipher's limit");
        bytes
    }

    fn decrypt(&self, encrypted: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = encrypted.to_vec();
        let (key, nonce) = self.cipher();
        let padded = key.open_in_place(nonce, aead::Aad::empty(), &mut bytes);
        let padded = padded.ok()?;
        let length = padded.iter().rposition(|byte| *byte == PADDING_START)?;
        Some(padded[..length].to_vec())
    }
}

/// A login of the connecting node, which waits for the other node's proof.
#[derive(Debug)]
pub struct Attempt(SessionKey);

impl Attempt {
    /// Answers a challenge, and returns the message with the credentials.
    pub fn new(user: &[u8], password: &[u8], challenge: &Nonce, nonce: &Nonce) -> (Self, Message) {
        let key = SessionKey::new(&password::hash(password), challenge, nonce, user);
        let fields = vec![user.to_vec(), nonce.to_vec(), key.encrypt(password)];
        (Attempt(key), Message::Fields(fields))
    }

    /// Whether `proof` shows that the accepting node knows the password.
    pub fn is_proven_by(&self, proof: &[u8]) -> bool {
        hmac::verify(&self.0.0, SessionKey::PROOF, proof).is_ok()
    }
}

/// The credentials as the accepting node receives them.
pub struct Credentials<'a> {
    /// The ACL user.
    pub user: &'a [u8],
    nonce: &'a Nonce,
    encrypted: &'a [u8],
}

/// Credentials that the accepting node could decrypt.
pub struct Opened {
    /// The password, which has yet to be checked.
    pub password: Vec<u8>,
    /// The message that accepts the link.
    pub proof: Message,
}

impl<'a> Credentials<'a> {
    /// Reads the fields of the message.
    pub fn from_fields(fields: &'a [Vec<u8>]) -> Option<Self> {
        let [user, nonce, encrypted] = fields else {
            return None;
        };
        Some(Credentials {
            user,
            nonce: nonce.as_array()?,
            encrypted,
        })
    }

    /// Decrypts the password, if the sender answered `challenge` with a password that has this hash.
    pub fn open(&self, challenge: &Nonce, hash: &[u8]) -> Option<Opened> {
        let key = SessionKey::new(hash, challenge, self.nonce, self.user);
        let password = key.decrypt(self.encrypted)?;
        (password::hash(&password) == hash).then(|| Opened {
            password,
            proof: Message::field(hmac::sign(&key.0, SessionKey::PROOF).as_ref()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHALLENGE: Nonce = [1; 32];
    const NONCE: Nonce = [2; 32];

    fn fields(message: Message) -> Vec<Vec<u8>> {
        match message {
            Message::Fields(fields) => fields,
            other => panic!("{other:?} has no fields"),
        }
    }

    fn open(fields: &[Vec<u8>], challenge: &Nonce, password: &[u8]) -> Option<Opened> {
        Credentials::from_fields(fields)?.open(challenge, &password::hash(password))
    }

    #[test]
    fn both_nodes_learn_that_the_other_knows_the_password() {
        for length in [1, 255, 256, 257, 5000] {
            for byte in [b'x', 0, PADDING_START] {
                let password = vec![byte; length];
                let (attempt, message) = Attempt::new(b"peer", &password, &CHALLENGE, &NONCE);
                let opened = open(&fields(message), &CHALLENGE, &password).expect("it is right");
                assert_eq!(opened.password, password);
                assert!(attempt.is_proven_by(&fields(opened.proof)[0]));
            }
        }
    }

    #[test]
    fn credentials_fit_only_their_password_challenge_and_user() {
        let mut sent = fields(Attempt::new(b"peer", b"secret", &CHALLENGE, &NONCE).1);
        assert!(open(&sent, &CHALLENGE, b"other").is_none());
        assert!(open(&sent, &[3; 32], b"secret").is_none());
        sent[0] = b"admin".to_vec();
        assert!(open(&sent, &CHALLENGE, b"secret").is_none());
    }

    #[test]
    fn the_proof_of_an_earlier_login_is_worthless() {
        let earlier = fields(Attempt::new(b"peer", b"secret", &CHALLENGE, &NONCE).1);
        let opened = open(&earlier, &CHALLENGE, b"secret").expect("it is right");
        let (attempt, _) = Attempt::new(b"peer", b"secret", &CHALLENGE, &[3; 32]);
        assert!(!attempt.is_proven_by(&fields(opened.proof)[0]));
        assert!(!attempt.is_proven_by(b""));
    }

    #[test]
    fn the_hash_is_not_enough_to_log_in() {
        let hash = password::hash(b"secret");
        let key = SessionKey::new(&hash, &CHALLENGE, &NONCE, b"peer");
        let forged = [b"peer".to_vec(), NONCE.to_vec(), key.encrypt(&hash)];
        assert!(open(&forged, &CHALLENGE, b"secret").is_none());
    }
}
