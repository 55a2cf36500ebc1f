//! Compares what leaves an output, in either form, with what was written to it.

use slotwise_foundation::base::in_flight::publish_thread;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::seeds;
use slotwise_foundation::structures::entry::Text;

use super::block::RESERVED_MAX;
use super::sending::GATHERED_BLOCKS_MAX;
use super::*;

/// Writes a reply that consists of a header, the string and a line end.
fn insert_text(output: &mut Output, text: &Text) -> Vec<u8> {
    output.buffer().extend_from_slice(b"$head\r\n\r\n");
    let at = output.buffer().len() - 2;
    let text_of_key = InsertedText::Value(text.reader());
    output.insert(&mut vec![Insertion {
        at,
        text: text_of_key,
    }]);
    output.close_reply();
    [b"$head\r\n", &text[..], b"\r\n"].concat()
}

/// Runs one send of a buffer, and returns its bytes.
fn send_buffer(output: &mut Output) -> Vec<u8> {
    let buffer = output.take(false);
    assert!(output.is_sending() && !output.can_send());
    output.end_send(&mut SpareBuffers::default());
    buffer
}

/// Runs one gathered send to a socket that takes at most `most` bytes at a time, and returns its bytes.
fn send_gathered(output: &mut Output, most: usize) -> Vec<u8> {
    output.gather();
    let mut all = Vec::new();
    let (blocks, _) = output.gathered().unwrap();
    blocks.for_each_slice(&mut |slice| all.extend_from_slice(slice));
    drop(blocks);
    let mut received = Vec::new();
    loop {
        let (_, offered) = output.gathered().unwrap();
        assert!(offered.len() <= GATHERED_BYTES_MAX);
        let taken = offered.len().min(most);
        received.extend_from_slice(&all[offered][..taken]);
        match output.in_flight() - taken {
            0 => break,
            rest => output.set_in_flight(rest),
        }
    }
    output.end_send(&mut SpareBuffers::default());
    received
}

#[test]
fn short_replies_of_workers_need_no_sends_of_their_own() {
    let mut output = Output::default();
    output.buffer().extend_from_slice(b"+OK\r\n\n\n");
    let reply = |at, text: &[u8]| Insertion::owned(at, text.to_vec());
    output.insert(&mut vec![reply(5, b":1\r"), reply(6, b":22\r")]);
    assert_eq!(output.take(false), b"+OK\r\n:1\r\n:22\r\n");
}

#[test]
fn under_a_gate_only_what_is_cleared_leaves() {
    let mut output = Output::default();
    output.buffer().extend_from_slice(b"before");
    output.hold_new(Hold::Disk);
    assert_eq!(send_buffer(&mut output), b"before");
    output.buffer().extend_from_slice(b"first");
    let first = output.close();
    output.buffer().extend_from_slice(b"second");
    assert!(!output.can_send() && output.has_held(Hold::Disk, 0));
    output.pass(Hold::Disk, first);
    assert_eq!(send_buffer(&mut output), b"first");
    assert!(!output.can_send() && !output.is_done());
    output.end_hold(Hold::Disk);
    assert!(!output.has_held(Hold::Disk, 0));
    assert_eq!(output.take(false), b"second");
}

#[test]
fn a_long_string_is_copied_in_pieces_for_tls_and_its_last_reader_keeps_it() {
    let texts = [600_000, 70_000].map(|length| Text::new(vec![length as u8; length]));
    let mut output = Output::default();
    let expected = texts
        .each_ref()
        .map(|text| insert_text(&mut output, text))
        .concat();
    assert_eq!(output.owed(), expected.len());
    drop(texts);
    let mut pieces = Vec::new();
    while output.can_send() {
        pieces.push(send_buffer(&mut output));
    }
    assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES + 100));
    assert!(pieces.concat() == expected);
    assert!(output.is_done() && output.owed() == 0);
    assert_eq!(
        pieces.len(),
        3,
        "the second string and what follows fit into the last piece of the first"
    );
    assert_eq!(output.take_orphans().len(), 2);
}

#[test]
fn a_pipeline_of_long_strings_takes_one_send_unless_it_has_too_many_blocks() {
    let text = Text::new(vec![b'a'; 600]);
    for (strings, sends) in [
        (1, 1),
        (GATHERED_BLOCKS_MAX - 1, 1),
        (GATHERED_BLOCKS_MAX, 2),
    ] {
        let mut output = Output::default();
        let expected: Vec<u8> = (0..strings)
            .flat_map(|_| insert_text(&mut output, &text))
            .collect();
        assert!(output.is_worth_gathering());
        let received: Vec<u8> = (0..sends)
            .flat_map(|_| send_gathered(&mut output, usize::MAX))
            .collect();
        assert!(received == expected && output.is_done(), "{strings}");
    }
}

#[test]
fn strings_reserve_their_length_up_to_a_limit_while_their_client_reads() {
    let texts = [RESERVED_MAX - 1, RESERVED_MAX + 1].map(|length| Text::new(vec![b'a'; length]));
    let mut output = Output::default();
    for text in &texts {
        insert_text(&mut output, text);
    }
    let reserved = |output: &mut Output| {
        output.measure();
        output.reserved.get()
    };
    assert_eq!(reserved(&mut output), 2 * RESERVED_MAX - 1);
    output.gather();
    assert_eq!(reserved(&mut output), 2 * RESERVED_MAX - 1);
    output.end_send(&mut SpareBuffers::default());
    while output.can_send() {
        send_gathered(&mut output, usize::MAX);
    }
    assert_eq!(reserved(&mut output), 0);
}

/// The model is a byte string, and the length of it that no hold keeps back.
#[test]
fn any_mix_of_replies_gates_and_sends_delivers_the_cleared_bytes_in_order() {
    const LENGTHS: [usize; 8] = [
        1,
        3000,
        KEEP_BYTES,
        BLOCK_BYTES - 1,
        BLOCK_BYTES,
        PIECE_BYTES + 1,
        GATHERED_BYTES_MAX,
        GATHERED_BYTES_MAX + 5,
    ];
    publish_thread();
    for seed in seeds(40) {
        let mut random = Random::new(seed);
        let mut output = Output::default();
        let mut keys = Vec::new();
        let (mut written, mut received) = (Vec::new(), Vec::new());
        let mut cleared = None;
        for step in 0..60 {
            let length = LENGTHS[random.below(LENGTHS.len() as u64) as usize];
            let bytes = vec![step as u8; length];
            match random.below(9) {
                0 => {
                    written.extend_from_slice(&bytes);
                    output.buffer().extend_from_slice(&bytes);
                    output.close_reply();
                }
                1 => {
                    written.extend_from_slice(&bytes);
                    output.append(bytes, Vec::new());
                }
                2 | 3 => {
                    let text = Text::new(bytes);
                    written.extend(insert_text(&mut output, &text));
                    keys.push(text);
                }
                4 => {
                    keys.pop();
                    output.adopt_strings();
                }
                5 if cleared.is_none() => {
                    output.hold_new(Hold::Disk);
                    cleared = Some(written.len());
                }
                5 => {
                    output.end_hold(Hold::Disk);
                    cleared = None;
                }
                6 if output.can_send() => received.extend(send_buffer(&mut output)),
                _ if output.can_send() => {
                    received.extend(send_gathered(&mut output, length.max(1000)));
                }
                _ => assert_eq!(received.len(), cleared.unwrap_or(written.len())),
            }
            assert!(received.len() <= cleared.unwrap_or(usize::MAX), "{seed}");
            assert_eq!(output.owed(), written.len() - received.len(), "{seed}");
        }
        output.end_hold(Hold::Disk);
        while output.can_send() {
            received.extend(send_gathered(&mut output, usize::MAX));
        }
        assert!(received == written, "seed {seed}");
        assert_eq!((output.reserved_bytes, output.full_memory), (0, 0));
        drop(output);
        assert_eq!(Buffered::of_this_thread(), 0, "seed {seed}");
    }
}
