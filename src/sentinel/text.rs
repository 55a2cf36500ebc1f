//! Lossless conversion between bytes and the strings that a Sentinel works with.
//!
//! Passwords and names may hold any bytes. A byte that is not valid UTF-8 becomes one of the last 256 code points, which are
//! for private use, and is restored when the string is sent to a server or written to the configuration file.

const FIRST_ESCAPE: u32 = 0x10ff00;

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(FIRST_ESCAPE)?).ok()
}

/// The string that stands for `bytes`.
pub fn text(bytes: &[u8]) -> String {
    let escape = |byte: &u8| char::from_u32(FIRST_ESCAPE + u32::from(*byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, character) in chunk.valid().char_indices() {
            let encoded = &chunk.valid().as_bytes()[at..at + character.len_utf8()];
            match escaped_byte(character) {
                Some(_) => text.extend(encoded.iter().filter_map(escape)),
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escape));
    }
    text
}

/// The inverse of [`text`].
pub(super) fn bytes_of(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_survive_the_round_trip() {
        let private = "\u{10ffe4}".as_bytes();
        for bytes in [&b""[..], b"p\xe4ss", b"\xff\xfe\0", private, &private[..3]] {
            assert_eq!(bytes_of(&text(bytes)), bytes);
        }
        assert_eq!(text("päss".as_bytes()), "päss");
    }
}
