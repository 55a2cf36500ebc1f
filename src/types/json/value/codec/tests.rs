//! The versions of the encoding, and corrupt values.

use crate::{Document, Parsed};
use slotwise_foundation::codec::code::module_tag::{END, STRING, UNSIGNED};
use slotwise_foundation::codec::code::value_type::MODULE_2;
use slotwise_foundation::codec::input::Input;
use slotwise_foundation::codec::problem::{Halt, What};
use slotwise_foundation::codec::write::Writer;
use slotwise_foundation::codec::{Codec, Limits};
use slotwise_foundation::config::Config;

/// The ID of `ReJSON-RL` with version 0.
const ID: u64 = 0x45e2_5238_df91_2c00;

fn encoded(version: u64, string: &[u8], more: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut writer = Writer::new(true);
    writer.length(ID | version);
    writer.length(STRING);
    writer.string(string);
    more(&mut writer);
    writer.length(END);
    writer.out
}

/// Decodes bytes that arrive `piece` at a time.
fn decode_in(bytes: &[u8], piece: usize) -> Result<String, What> {
    let limits = Limits::of(&Config::default());
    let (mut at, mut end, mut reader) = (0, 0, None);
    loop {
        let mut input = Input::new(&bytes[at..end], at as u64, end == bytes.len());
        let result = match &mut reader {
            Some(reader) => Document::read_element(reader, &mut input, &limits),
            None => Document::begin_read(MODULE_2, &mut input, &limits).map(|begun| {
                reader = Some(begun);
                None
            }),
        };
        match result {
            Ok(Some(document)) => {
                document.check();
                return Ok(format!("{:?}", document.root()));
            }
            Ok(None) => at += input.at,
            Err(Halt::More(_)) => end = bytes.len().min(end + piece),
            Err(Halt::Bad(problem)) => return Err(problem.what),
        }
    }
}

fn decode(bytes: &[u8]) -> Result<String, What> {
    let whole = decode_in(bytes, bytes.len());
    assert_eq!(decode_in(bytes, 1), whole);
    whole
}

fn decode_cbor(cbor: &[u8]) -> Result<String, What> {
    decode(&encoded(4, cbor, |_| ()))
}

#[test]
fn documents_are_written_as_version_3_and_read_back() {
    let large = format!(r#"{{"a":[{}1]}}"#, r#"{"b":"text"},"#.repeat(6000));
    for (text, batches) in [("7", 0), (r#"{"a":[1.5,null]}"#, 0), (&large, 2)] {
        let (document, mut writer) = (
            Document::new(&Parsed::new(text).unwrap()),
            Writer::new(true),
        );
        let written = document
            .begin_write(&mut writer)
            .and_then(|mut cursor| (1..).find(|_| document.write_batch(&mut writer, &mut cursor)));
        assert_eq!(written.unwrap_or(0), batches);
        assert!(batches > 0 || writer.out == encoded(3, text.as_bytes(), |_| ()));
        assert_eq!(decode(&writer.out).unwrap(), text);
    }
}

#[test]
fn version_0_is_a_tree_of_nodes() {
    let decode_tree = |fields: &str| {
        let mut writer = Writer::new(true);
        writer.length(ID);
        for field in fields.split(' ') {
            if let Ok(number) = field.parse::<i64>() {
                writer.length(UNSIGNED);
                writer.length(number as u64);
            } else {
                writer.length(STRING);
                writer.string(&field.as_bytes()[1..]);
            }
        }
        writer.length(END);
        decode(&writer.out)
    };
    let text = decode_tree("32 2 128 'a 64 3 8 -7 16 '1 32 0 128 'b 64 2 1 2 'x");
    assert_eq!(text.unwrap(), r#"{"a":[-7,true,{}],"b":[null,"x"]}"#);
    for corrupt in ["3", "32 1 1", "64 -1 1", &("64 1 ".repeat(200) + "1")] {
        assert!(decode_tree(corrupt).is_err(), "{corrupt}");
    }
}

#[test]
fn version_2_may_have_two_strings_to_skip() {
    for strings in [0, 2] {
        let bytes = encoded(2, b"[1]", |writer| {
            writer.length(UNSIGNED);
            writer.length(strings / 2);
            for _ in 0..strings {
                writer.length(STRING);
                writer.string(b"index");
            }
        });
        assert_eq!(decode(&bytes).unwrap(), "[1]");
    }
}

#[test]
fn cbor_of_each_kind_is_read() {
    let cases: [(&[u8], &str); 12] = [
        (
            b"\xa2\x61a\x83\xf4\xf5\xf6\x62\"\n\xa0",
            r#"{"a":[false,true,null],"\"\n":{}}"#,
        ),
        (b"\x84\x17\x19\x01\x00\x20\x80", "[23,256,-1,[]]"),
        (
            b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff",
            "18446744073709551615",
        ),
        (
            b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff",
            "-9223372036854775808",
        ),
        (
            b"\x84\xf9\xbe\x00\xf9\x00\x01\xf9\x7c\x00\xfa\x3d\xcc\xcc\xcd",
            "[-1.5,5.960464477539063e-8,null,0.10000000149011612]",
        ),
        (b"\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a", "0.1"),
        (
            b"\x82\xd8\x40\x42\x01\xff\xd8\x48\x42\x01\xff",
            "[[1,255],[1,-1]]",
        ),
        (
            b"\x82\xd8\x45\x42\x00\x80\xd8\x4e\x44\xfe\xff\xff\xff",
            "[[32768],[-2]]",
        ),
        (b"\xd8\x54\x44\xd2\x5b\x00\x3c", "[250.25,1.0]"),
        (b"\xda\x00\x01\x00\x00\x42\xcd\x3d", "[0.10009765625]"),
        (b"\xd8\x55\x44\xcd\xcc\xcc\x3d", "[0.10000000149011612]"),
        (b"\xd8\x56\x40", "[]"),
    ];
    for (cbor, text) in cases {
        assert_eq!(decode_cbor(cbor).unwrap(), text);
    }
    let long = [&b"\xd8\x40\x59\x10\x00"[..], &[7; 4096]].concat();
    assert_eq!(
        decode_cbor(&long).unwrap(),
        format!("[{}7]", "7,".repeat(4095))
    );
}

#[test]
fn corrupt_values_are_refused() {
    let deep = [vec![0x81; 128], vec![0x01]].concat();
    assert!(decode_cbor(&deep[1..]).is_ok());
    let cases: [&[u8]; 12] = [
        b"",
        b"\x82\x01",
        b"\x01\x01",
        b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x7b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x9f\xff",
        b"\xa1\x01\x01",
        b"\x61\xff",
        b"\x41\x00",
        b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xd8\x45\x41\x00",
        &deep,
    ];
    for cbor in cases {
        assert!(
            matches!(decode_cbor(cbor), Err(What::ModuleField(_))),
            "{cbor:?}"
        );
    }
    for text in [&b""[..], b"[1", b"1 2", b"\"\xff\""] {
        let decoded = decode(&encoded(3, text, |_| ()));
        assert!(matches!(decoded, Err(What::ModuleField(_))), "{text:?}");
    }
}
