//! Fuzz targets for TLS records.

use openssl::ssl::{SslContext, SslMethod, SslMode, SslVersion};
use slotwise_io::tls::{Channel, Ending, Handshake, Progress};

/// Records of a TLS peer. The first byte selects the version and cipher, the second the size of the reads. Each following step
/// has an action, a length and bytes: it sends them encrypted, sends them as they are, or sends close_notify.
pub fn tls_records(data: &[u8]) {
    let [form, cut, steps @ ..] = data else {
        return;
    };
    let (mut peer, mut channel) = tls_pair(usize::from(*form));
    let (mut sent, mut expected) = (Vec::new(), Vec::new());
    let (mut is_corrupt, mut is_closed) = (false, false);
    let mut valid_bytes = 0;
    let mut steps = steps;
    while let [step, length, rest @ ..] = steps {
        let (bytes, rest) = rest.split_at(usize::from(*length).min(rest.len()));
        steps = rest;
        match step % 4 {
            0 | 1 => {
                // Up to 32 KB: more than one record.
                let mut block = bytes.repeat(1 + usize::from(step >> 1));
                if !is_closed {
                    expected.extend_from_slice(&block);
                }
                peer.seal(&mut block);
                sent.append(&mut block);
            }
            2 => {
                is_closed = true;
                sent.extend(peer.farewell());
            }
            _ => {
                is_corrupt |= !is_closed;
                sent.extend_from_slice(bytes);
            }
        }
        if !is_corrupt {
            valid_bytes = expected.len();
        }
    }
    let mut received = Vec::new();
    for part in sent.chunks_mut(usize::from(*cut).pow(2) + 1) {
        received.extend(channel.open(part).parts().concat());
        assert!(channel.memory() < 100_000, "{} bytes", channel.memory());
    }
    assert!(expected.starts_with(&received), "data that was not sent");
    assert!(received.len() >= valid_bytes, "data was lost");
    assert!(is_corrupt || channel.ending() == is_closed.then_some(Ending::Closed));
}

/// The client's and the server's end of a connection. A pre-shared key keeps the handshake cheap.
fn tls_pair(form: usize) -> (Box<Channel>, Box<Channel>) {
    static CONTEXTS: std::sync::LazyLock<[SslContext; 4]> = std::sync::LazyLock::new(|| {
        [
            (SslVersion::TLS1_3, "PSK"),
            (SslVersion::TLS1_2, "PSK-AES128-GCM-SHA256"),
            (SslVersion::TLS1_2, "PSK-CHACHA20-POLY1305"),
            (SslVersion::TLS1_2, "PSK-AES128-CBC-SHA256"),
        ]
        .map(|(version, ciphers)| {
            let mut context = SslContext::builder(SslMethod::tls()).unwrap();
            context.set_max_proto_version(Some(version)).unwrap();
            context.set_cipher_list(ciphers).unwrap();
            context.set_mode(SslMode::RELEASE_BUFFERS);
            slotwise_io::tls::capture_secrets(&mut context);
            let fill = |key: &mut [u8]| {
                key[..32].fill(7);
                Ok(32)
            };
            context.set_psk_server_callback(move |_, _, key| fill(key));
            context.set_psk_client_callback(move |_, _, identity, key| {
                identity[..2].copy_from_slice(b"a\0");
                fill(key)
            });
            context.build()
        })
    });
    let context = &CONTEXTS[form % CONTEXTS.len()];
    let mut sides = [
        Handshake::of_client(context.clone().into(), "").unwrap(),
        Handshake::of_server(context.clone()).unwrap(),
    ];
    let (mut channels, mut flight) = ([None, None], Vec::new());
    for side in [0, 1, 0, 1, 0] {
        let input = std::mem::take(&mut flight);
        if channels[side].is_none()
            && let Progress::Done(peer) = sides[side].advance(&input, &mut flight).unwrap()
        {
            channels[side] = Some(peer.channel);
        }
    }
    channels.map(Option::unwrap).into()
}
