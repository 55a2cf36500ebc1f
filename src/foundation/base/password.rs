//! The form in which passwords are stored.

/// The hexadecimal digits of a password's SHA-256.
pub type PasswordHash = [u8; 64];

/// The hash that ACL LIST shows for this password.
pub fn hash(password: &[u8]) -> PasswordHash {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut digits = [0; size_of::<PasswordHash>()];
    for (pair, byte) in digits
        .chunks_exact_mut(2)
        .zip(openssl::sha::sha256(password))
    {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    digits
}
