//! Fuzz targets for the messages that cluster nodes and Sentinels receive.

use slotwise_cluster::login::{self, Credentials, Parsed};
use slotwise_cluster::packet::{self, Body, Frame, Packet};
use slotwise_cluster::standalone::Greeting;
use slotwise_foundation::resp::value::Value as ServerReply;
use slotwise_sentinel::{Route, Sentinel, rewrite as rewrite_sentinel};

/// The arguments of CLUSTER SYNCSLOTS, separated by commas: a message that is accepted can be encoded.
pub fn migration_message(data: &[u8]) {
    let args: Vec<&[u8]> = data.split(|byte| *byte == b',').collect();
    if let Ok(message) = slotwise_cluster::migration::Message::parse(&args) {
        assert!(message.encode().starts_with(b"*"));
    }
}

/// A message of the rebalancer: what is accepted survives encoding.
pub fn rebalance(data: &[u8]) {
    use slotwise_cluster::rebalance::message::Message;
    if let Some(message) = Message::from_payload(data) {
        let payload = &message.to_packet()[packet::layout::LIGHT_MODULE..];
        assert_eq!(Message::from_payload(payload), Some(message));
    }
}

/// The fields of a login's message survive encoding, and no credentials in them fit a password that the sender does not know.
fn login_message(data: &[u8]) {
    let Parsed::Complete(login::Message::Fields(fields), _) = login::Message::parse(data) else {
        return;
    };
    if let Some(credentials) = Credentials::from_fields(&fields) {
        assert!(credentials.open(&[0; 32], &[b'0'; 64]).is_none());
    }
    if let Some(greeting) = Greeting::from_fields(fields) {
        let message = greeting.into_message();
        let bytes = message.to_bytes();
        assert_eq!(
            login::Message::parse(&bytes),
            Parsed::Complete(message, bytes.len())
        );
    }
}

/// A message of lossless failover, the content of its file, or a message of a login: what is accepted survives encoding.
pub fn lossless(data: &[u8]) {
    use slotwise_cluster::lossless::file::DurableState;
    use slotwise_cluster::lossless::message::Envelope;
    if let Some(envelope) = Envelope::from_payload(data) {
        let payload = &envelope.to_packet()[packet::layout::LIGHT_MODULE..];
        assert_eq!(Envelope::from_payload(payload), Some(envelope));
    }
    login_message(data);
    let file = [
        data,
        &slotwise_foundation::base::crc64::crc64(data).to_le_bytes(),
    ]
    .concat();
    let _ = slotwise_recovery::watermark::Watermark::parse(&file);
    if let Ok(state) = DurableState::parse(&file) {
        assert_eq!(DurableState::parse(&state.to_bytes()), Ok(state));
    }
}

/// Bytes of a link: cut into packets alike in whatever pieces they come, and what is read is written again to the byte.
pub fn packet(data: &[u8]) {
    let mut at = 0;
    while let Ok(Frame::Whole(length)) = packet::frame(&data[at..]) {
        let bytes = &data[at..at + length];
        for have in [0, 3, 8, 14, length - 1] {
            assert!(
                matches!(packet::frame(&bytes[..have]), Ok(Frame::Incomplete { missing }) if have + missing <= length)
            );
        }
        packet_again(bytes);
        at += length;
    }
}

fn packet_again(bytes: &[u8]) {
    let Ok(read) = packet::decode(bytes) else {
        return;
    };
    let Packet::Full { header, body } = &read else {
        return;
    };
    let written = match body {
        Body::Gossip {
            kind,
            gossip,
            extensions,
        } => {
            let entries: Vec<_> = gossip.iter().collect();
            let extensions: Vec<_> = extensions.iter().collect();
            packet::gossip(*kind, header, &entries, &extensions)
        }
        Body::Fail(id) => packet::fail(header, *id),
        Body::Publish(of) => packet::publish(header, of.is_sharded, of.channel, of.message),
        Body::AuthRequest => packet::plain(packet::Kind::AuthRequest, header),
        Body::AuthAck => packet::plain(packet::Kind::AuthAck, header),
        Body::MfStart => packet::plain(packet::Kind::MfStart, header),
        Body::Update {
            config_epoch,
            owner,
            slots,
        } => packet::update(header, *config_epoch, *owner, slots),
        Body::Module(of) => packet::module(header, of.module, of.kind, of.payload),
        Body::Unknown(_) => return,
    };
    let Ok(Packet::Full {
        header: again,
        body: body_again,
    }) = packet::decode(&written)
    else {
        panic!("what was written is not read");
    };
    let mut expected = header.clone();
    if matches!(body, Body::Gossip { .. }) {
        expected.message.0 |= 4;
    } else {
        assert_eq!(written.len(), bytes.len());
    }
    assert_eq!(again, expected);
    assert_eq!(
        std::mem::discriminant(body),
        std::mem::discriminant(&body_again)
    );
}

/// What a watched server sends to a Sentinel: read in pieces it is the same as at once, and no hello or INFO ends the Sentinel.
pub fn sentinel_replies(data: &[u8]) {
    let mut at = 0;
    while let Ok(Some((value, length))) = ServerReply::read(&data[at..]) {
        assert!(length > 0 && at + length <= data.len());
        for end in [length / 2, length - 1] {
            assert_eq!(
                ServerReply::read(&data[at..at + end]),
                Ok(None),
                "not there whole"
            );
        }
        assert_eq!(
            ServerReply::read(&data[at..at + length]),
            Ok(Some((value, length)))
        );
        at += length;
    }
    let mut sentinel = Sentinel::new("a".repeat(40), 26379, 1, Box::new(NoNames), 0);
    let lines = ["monitor p 10.0.0.1 6379 2"];
    let lines = lines.map(|line| line.split(' ').map(str::to_owned).collect());
    sentinel.load(&lines, 0).expect("these lines are right");
    for route in [Route::Published, Route::Direct] {
        sentinel.hello(&String::from_utf8_lossy(data), route, 1);
    }
    let _ = rewrite_sentinel(data, sentinel.lines());
}

struct NoNames;

impl slotwise_sentinel::Surroundings for NoNames {
    fn refresh(&mut self, _: &str) -> bool {
        true
    }

    fn known(&self, _: &str) -> Option<std::net::IpAddr> {
        None
    }

    fn mark(&self) -> u64 {
        0
    }

    fn renew(&mut self, _: &str, _: u64) -> bool {
        true
    }

    fn has_left(&self, _: &str, _: std::net::IpAddr) -> bool {
        false
    }

    fn is_executable(&self, _: &str) -> bool {
        false
    }
}
