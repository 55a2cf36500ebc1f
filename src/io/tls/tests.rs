//! Handshakes and channels against themselves, in memory, with a certificate that is made here.

use std::sync::Arc;

use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::x509::{X509, X509Name};

use super::certificate::common_name;
use super::channel::{Channel, Ending};
use super::context::Context;
use super::handshake::{Handshake, Peer, Progress};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::{Config, SetContext};

/// A self-signed version 1 certificate and its key, both as PEM.
fn identity(common_name: &str, until: &str) -> (Vec<u8>, Vec<u8>) {
    let key = PKey::ec_gen("P-256").unwrap();
    let mut name = X509Name::builder().unwrap();
    name.append_entry_by_text("CN", common_name).unwrap();
    let name = name.build();
    let serial = BigNum::from_u32(0xab01).unwrap().to_asn1_integer().unwrap();
    let time = |text| Asn1Time::from_str(text).unwrap();
    let mut builder = X509::builder().unwrap();
    builder.set_serial_number(&serial).unwrap();
    builder.set_subject_name(&name).unwrap();
    builder.set_issuer_name(&name).unwrap();
    builder.set_not_before(&time("200101000000Z")).unwrap();
    builder.set_not_after(&time(until)).unwrap();
    builder.set_pubkey(&key).unwrap();
    builder.sign(&key, MessageDigest::sha256()).unwrap();
    let certificate = builder.build().to_pem().unwrap();
    (certificate, key.private_key_to_pem_pkcs8().unwrap())
}

/// A context whose certificate ends then.
fn context(until: &str, more: &[(&str, &str)]) -> Context {
    static NUMBER: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    let directory =
        std::env::temp_dir().join(format!("slotwise-tls-{}-{number}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let (certificate, key) = identity("alice", until);
    let path = |name: &str| directory.join(name).to_str().unwrap().to_owned();
    std::fs::write(path("crt"), certificate).unwrap();
    std::fs::write(path("key"), key).unwrap();
    let (certificate, key) = (path("crt"), path("key"));
    let mut pairs: Vec<(&[u8], &[u8])> = vec![
        (b"tls-port", b"1"),
        (b"tls-cert-file", certificate.as_bytes()),
        (b"tls-key-file", key.as_bytes()),
        (b"tls-ca-cert-file", certificate.as_bytes()),
    ];
    pairs.extend(
        more.iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes())),
    );
    let asked = SetContext {
        client_is_local: true,
        loading: false,
    };
    let config = Config::default().set(&pairs, asked).unwrap().config;
    let context = Context::of(&Arc::new(config)).unwrap().unwrap();
    std::fs::remove_dir_all(directory).unwrap();
    context
}

/// Both sides of a handshake, which is said byte by byte where that is asked for.
fn meet(context: &Context, at_once: usize) -> Result<(Peer, Peer), String> {
    let mut client = Handshake::of_client(context.outgoing.clone(), "127.0.0.1").unwrap();
    let mut server = Handshake::of_server(context.clients.clone()).unwrap();
    let (mut to_server, mut to_client) = (Vec::new(), Vec::new());
    let (mut of_client, mut of_server) = (None, None);
    client
        .advance(&[], &mut to_server)
        .map_err(|error| error.to_string())?;
    while of_client.is_none() || of_server.is_none() {
        assert!(
            !to_server.is_empty() || !to_client.is_empty(),
            "nobody says anything"
        );
        for part in std::mem::take(&mut to_server).chunks(at_once) {
            match server
                .advance(part, &mut to_client)
                .map_err(|error| error.to_string())?
            {
                Progress::Done(peer) => of_server = Some(peer),
                Progress::Waits => {}
            }
        }
        for part in std::mem::take(&mut to_client).chunks(at_once) {
            if let Some(Peer { channel, .. }) = &mut of_client {
                assert!(
                    channel.open(&mut part.to_vec()).ending.is_none(),
                    "a ticket"
                );
                continue;
            }
            match client
                .advance(part, &mut to_server)
                .map_err(|error| error.to_string())?
            {
                Progress::Done(peer) => of_client = Some(peer),
                Progress::Waits => {}
            }
        }
    }
    Ok((of_client.unwrap(), of_server.unwrap()))
}

/// Every form of record.
const FORMS: &[&[(&str, &str)]] = &[
    &[("tls-protocols", "TLSv1.3")],
    &[
        ("tls-protocols", "TLSv1.3"),
        ("tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256"),
    ],
    &[
        ("tls-protocols", "TLSv1.2"),
        ("tls-ciphers", "ECDHE-ECDSA-AES128-GCM-SHA256"),
    ],
    &[
        ("tls-protocols", "TLSv1.2"),
        ("tls-ciphers", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ],
    &[
        ("tls-protocols", "TLSv1.2"),
        ("tls-ciphers", "ECDHE-ECDSA-AES256-SHA384"),
    ],
    &[("tls-ciphersuites", "TLS_AES_128_GCM_SHA256")],
    &[("tls-ciphersuites", "TLS_AES_128_CCM_SHA256")],
];

fn sealed(channel: &mut Channel, bytes: &[u8]) -> Vec<u8> {
    let mut block = bytes.to_vec();
    channel.seal(&mut block);
    block
}

fn opened(channel: &mut Channel, bytes: &[u8], at_once: usize) -> Vec<u8> {
    let mut plain = Vec::new();
    for part in bytes.chunks(at_once) {
        let mut part = part.to_vec();
        let opened = channel.open(&mut part);
        assert_eq!(opened.ending, None);
        plain.extend(opened.parts().concat());
    }
    plain
}

#[test]
fn what_one_side_seals_the_other_opens_however_it_is_cut() {
    for form in FORMS {
        let context = context("400101000000Z", form);
        let (mut client, mut server) = meet(&context, 7).unwrap();
        assert_eq!(
            server.name.as_deref(),
            Some(&b"alice"[..]),
            "the client's certificate"
        );
        for length in [1, 100, 16_383, 16_384, 16_385, 70_000] {
            let bytes: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            let there = sealed(&mut client.channel, &bytes);
            let back = sealed(&mut server.channel, &bytes);
            assert!(opened(&mut server.channel, &there, 1) == bytes);
            for at_once in [3, 1000, 16_384, 100_000] {
                let both = [
                    sealed(&mut client.channel, &bytes),
                    sealed(&mut client.channel, b"x"),
                ]
                .concat();
                assert!(opened(&mut server.channel, &both, at_once) == [&bytes[..], b"x"].concat());
            }
            assert!(opened(&mut client.channel, &back, 100_000) == bytes);
        }
    }
}

#[test]
fn keys_are_renewed_after_many_records_and_nobody_notices() {
    for form in [FORMS[0], FORMS[6]] {
        let (mut client, mut server) = meet(&context("400101000000Z", form), 9999).unwrap();
        for _ in 0..3 {
            server.channel.update_key_after(1);
            for round in 0..3u8 {
                let block = sealed(&mut server.channel, &[round; 50]);
                assert_eq!(block.len() > 50 + 22, round == 1, "a KeyUpdate record");
                assert_eq!(opened(&mut client.channel, &block, 10), [round; 50]);
            }
        }
    }
}

#[test]
fn only_tls_13_with_the_usual_ciphers_leaves_openssl() {
    let in_place = FORMS.iter().map(|form| {
        let (client, server) = meet(&context("400101000000Z", form), 9999).unwrap();
        [client, server].map(|peer| peer.channel.memory() == size_of::<Channel>())
    });
    let expected = [true, true, false, false, false, true, false].map(|is| [is; 2]);
    assert_eq!(in_place.collect::<Vec<_>>(), expected);
}

#[test]
fn talk_of_any_length_arrives_both_ways_while_keys_change() {
    for (seed, form) in FORMS.iter().enumerate() {
        let mut random = Random::new(7200 + seed as u64);
        let (client, server) = meet(&context("400101000000Z", form), 9999).unwrap();
        let mut ends = [client.channel, server.channel];
        let (mut said, mut heard) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        let mut under_way = [Vec::new(), Vec::new()];
        for step in 0..600 {
            let from = random.below(2) as usize;
            match random.below(8) {
                0 => ends[from].update_key_after(0),
                1..=3 => {
                    let most = [30, 3000, 40_000][random.below(3) as usize];
                    let bytes = vec![step as u8; random.below(most) as usize];
                    under_way[from].extend(sealed(&mut ends[from], &bytes));
                    said[from].extend(bytes);
                }
                _ => {
                    let length = random.below(under_way[from].len() as u64 + 1) as usize;
                    let part: Vec<u8> = under_way[from].drain(..length).collect();
                    let at_once = 1 + random.below(20_000) as usize;
                    heard[from].extend(opened(&mut ends[1 - from], &part, at_once));
                }
            }
        }
        for from in [0, 1] {
            heard[from].extend(opened(&mut ends[1 - from], &under_way[from], 5000));
        }
        assert!(heard == said, "{form:?}");
    }
}

#[test]
fn changed_repeated_and_foreign_records_end_the_connection() {
    for form in FORMS {
        let context = context("400101000000Z", form);
        for spoil in [0, 1, 4, 5, 20, 40] {
            let (mut client, mut server) = meet(&context, 9999).unwrap();
            let mut block = sealed(&mut client.channel, b"some bytes that are long enough");
            block[spoil] ^= 0x40;
            block.extend([0; 20_000]);
            let ending = server.channel.open(&mut block).ending;
            assert!(
                matches!(ending, Some(Ending::Broken)),
                "byte {spoil}: {ending:?}"
            );
            let mut farewell = server.channel.farewell();
            let heard = client.channel.open(&mut farewell).ending;
            assert!(matches!(heard, Some(Ending::Refused(_))), "{heard:?}");
        }
        let (mut client, mut server) = meet(&context, 9999).unwrap();
        let block = sealed(&mut client.channel, b"once");
        assert_eq!(opened(&mut server.channel, &block, 9999), b"once");
        let again = server.channel.open(&mut block.clone()).ending;
        assert!(matches!(again, Some(Ending::Broken)));
    }
}

#[test]
fn a_client_with_a_quick_curve_is_not_asked_for_a_slow_one() {
    let context = context("400101000000Z", FORMS[0]);
    let mut client = Handshake::of_client(context.outgoing.clone(), "127.0.0.1").unwrap();
    let mut server = Handshake::of_server(context.clients.clone()).unwrap();
    let (mut hello, mut answer) = (Vec::new(), Vec::new());
    client.advance(&[], &mut hello).unwrap();
    server.advance(&hello, &mut answer).unwrap();
    // A wish for another hello would be a hundred bytes.
    assert!(answer.len() > 400, "{} bytes", answer.len());
}

#[test]
fn the_end_is_told() {
    for form in FORMS {
        let (mut client, mut server) = meet(&context("400101000000Z", form), 9999).unwrap();
        let mut block = sealed(&mut client.channel, b"last words");
        block.extend(client.channel.farewell());
        let opened = server.channel.open(&mut block);
        assert_eq!(
            (opened.parts()[0], opened.ending),
            (&b"last words"[..], Some(Ending::Closed))
        );
    }
}

#[test]
fn a_certificate_that_has_expired_is_not_accepted() {
    let error = meet(&context("210101000000Z", &[]), 9999).unwrap_err();
    assert!(error.contains("certificate has expired"), "{error}");
}

#[test]
fn serial_number_and_expiry_are_read() {
    let context = context("400101000000Z", &[]);
    assert_eq!(
        (&*context.server.serial, context.server.until_s),
        ("AB01", 2_208_988_800)
    );
}

#[test]
fn a_common_name_with_nul_names_no_user() {
    let read = |name| common_name(&X509::from_pem(&identity(name, "400101000000Z").0).unwrap());
    assert_eq!(read("zoë"), Some("zoë".into()));
    assert_eq!(read("admin\0.example"), None);
}

#[test]
fn a_failed_channel_sends_an_alert_instead_of_data() {
    for form in FORMS {
        let (mut client, mut server) = meet(&context("400101000000Z", form), 9999).unwrap();
        let mut block = sealed(&mut client.channel, b"request");
        *block.last_mut().unwrap() ^= 1;
        assert_eq!(server.channel.open(&mut block).ending, Some(Ending::Broken));
        for _ in 0..2 {
            let mut block = sealed(&mut server.channel, &[b'x'; 1000]);
            assert!((1..200).contains(&block.len()));
            assert_eq!(
                client.channel.open(&mut block).ending,
                Some(Ending::Refused(20))
            );
        }
    }
}
