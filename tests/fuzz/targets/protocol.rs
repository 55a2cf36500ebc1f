//! Fuzz targets for requests, replies and glob patterns.

use slotwise_dispatch::merge::merge;
use slotwise_dispatch::spec::Merge;
use slotwise_foundation::base::glob;
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser, needs_unquoting, unquoted};
use slotwise_foundation::resp::request::{Args, Caller};

/// Requests with their arguments, and the error that ended the reading.
type Requests = (Vec<Vec<Vec<u8>>>, Option<Vec<u8>>);

/// The first byte says how the rest is cut into pieces; the requests are the same as in one piece.
pub fn parser(data: &[u8]) {
    let Some((&cut, input)) = data.split_first() else {
        return;
    };
    let authenticated = cut & 1 == 0;
    let whole = requests(input, usize::MAX, authenticated);
    for piece in [1, usize::from(cut >> 1) + 1] {
        assert_eq!(
            requests(input, piece, authenticated),
            whole,
            "in pieces of {piece}"
        );
    }
    if needs_unquoting(input)
        && let Ok((request, used)) = unquoted(input)
    {
        assert!(used <= input.len());
        let (read, error) = requests(&request, usize::MAX, true);
        assert!(
            error.is_none() && read.len() == 1,
            "a rewritten request is one request"
        );
    }
}

fn requests(input: &[u8], piece: usize, authenticated: bool) -> Requests {
    let limits = Limits {
        bulk_max: 1 << 20,
        authenticated,
    };
    let (mut parser, mut buffer, mut requests) = (Parser::default(), Vec::new(), Vec::new());
    for part in input.chunks(piece.min(input.len()).max(1)) {
        buffer.extend_from_slice(part);
        let mut at = 0;
        loop {
            let mut spans = Vec::new();
            match parser.next(&buffer, at, limits, &mut spans) {
                Parsed::Request(length) => {
                    assert!(length > 0, "a request takes bytes");
                    requests.push(
                        spans
                            .iter()
                            .map(|span| {
                                buffer[span.start as usize..][..span.length as usize].to_vec()
                            })
                            .collect(),
                    );
                    at += length;
                }
                Parsed::Incomplete { missing } => {
                    assert!(missing > 0 && spans.is_empty());
                    break;
                }
                Parsed::Failed(text) => return (requests, Some(text)),
            }
        }
        buffer.drain(..at);
        assert!(
            parser.held_bytes() <= 64 * 1024 + 16 * buffer.len(),
            "memory follows what has arrived"
        );
    }
    (requests, None)
}

/// Replies of every kind, as the bytes say, are well-formed in both protocols; counts of several shards add up.
pub fn replies(data: &[u8]) {
    for resp3 in [false, true] {
        let mut rest = data;
        let mut out = Vec::new();
        value(&mut Reply::new(&mut out, resp3), &mut rest, 0);
        assert_eq!(
            skip(&out, 0),
            Some(out.len()),
            "{:?}",
            String::from_utf8_lossy(&out)
        );
    }
    let parts: Vec<Vec<u8>> = data
        .iter()
        .map(|byte| format!(":{byte}\r\n").into_bytes())
        .collect();
    let (mut merged, mut expected) = (Vec::new(), Vec::new());
    let args = Args::new(b"", &[], Caller::default());
    merge(
        Merge::Sum,
        &args,
        &parts,
        &mut Reply::new(&mut merged, false),
    );
    Reply::new(&mut expected, false).integer(data.iter().map(|byte| i64::from(*byte)).sum());
    assert_eq!(merged, expected);
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, left) = rest.split_at(count.min(rest.len()));
    *rest = left;
    taken
}

fn value(reply: &mut Reply<'_>, rest: &mut &[u8], depth: usize) {
    let kind = take(rest, 1).first().copied().unwrap_or(0);
    let size = usize::from(kind >> 4);
    let many = if depth < 8 { size } else { 0 };
    match kind & 15 {
        0 => reply.null(),
        1 => reply.integer(i64::from(kind) - 128),
        2 => reply.bulk(take(rest, size)),
        3 => reply.null_array(),
        4 => {
            reply.array(many);
            (0..many).for_each(|_| value(reply, rest, depth + 1));
        }
        5 => {
            reply.map(many);
            (0..2 * many).for_each(|_| value(reply, rest, depth + 1));
        }
        6 => {
            reply.set(many);
            (0..many).for_each(|_| value(reply, rest, depth + 1));
        }
        7 => {
            let mut bits = [0; 8];
            let taken = take(rest, 8);
            bits[..taken.len()].copy_from_slice(taken);
            reply.double(f64::from_bits(u64::from_le_bytes(bits)));
        }
        8 => reply.boolean(size > 7),
        9 => reply.verbatim("txt", take(rest, size)),
        10 => {
            let deferred = reply.deferred();
            (0..many).for_each(|_| value(reply, rest, depth + 1));
            reply.array_at(deferred, many);
        }
        11 => reply.big_number("-12345678901234567890123"),
        _ => reply.ok(),
    }
}

/// Where the value that begins at `at` ends, if it is well-formed RESP.
fn skip(bytes: &[u8], at: usize) -> Option<usize> {
    let end = at + bytes[at..].windows(2).position(|pair| pair == b"\r\n")?;
    let line = std::str::from_utf8(bytes.get(at + 1..end)?).ok()?;
    let next = end + 2;
    match bytes[at] {
        b'+' | b'-' | b',' | b'(' | b'#' | b'_' => Some(next),
        b':' => line.parse::<i64>().ok().map(|_| next),
        b'$' | b'=' => match line.parse::<i64>().ok()? {
            -1 => Some(next),
            length => {
                let end = next + usize::try_from(length).ok()?;
                (bytes.get(end..end + 2)? == b"\r\n").then_some(end + 2)
            }
        },
        kind @ (b'*' | b'%' | b'~' | b'>') => {
            let count = line.parse::<i64>().ok()?.max(0) * if kind == b'%' { 2 } else { 1 };
            (0..count).try_fold(next, |at, _| skip(bytes, at))
        }
        _ => None,
    }
}

/// Pattern and text are parted by the first 0xFF. Matching ends, and agrees with what a few simple facts say.
pub fn glob(data: &[u8]) {
    let at = data
        .iter()
        .position(|byte| *byte == 0xff)
        .unwrap_or(data.len());
    let (pattern, text) = (&data[..at], data.get(at + 1..).unwrap_or_default());
    let found = glob::matches(pattern, text, false);
    if !pattern.contains(&b'[') {
        // Folding moves the ends of a range and fills a negated class.
        assert!(
            !found || glob::matches(pattern, text, true),
            "ignoring case matches no less"
        );
    }
    let escaped: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert!(
        glob::matches(&escaped, text, false),
        "an escaped text matches itself"
    );
    // Redis's matcher never looks at a pattern for an empty text, so that a lone star does not match it.
    assert_eq!(glob::matches(b"*", text, false), !text.is_empty());
    if !glob::is_pattern(pattern) && !pattern.contains(&b'\\') {
        assert_eq!(
            found,
            pattern == text,
            "a pattern without wildcards matches itself alone"
        );
    }
    if !text.is_empty() && pattern.len() * text.len() < 4096 {
        let mut starred = pattern.to_vec();
        starred.insert(0, b'*');
        assert!(
            !found || glob::matches(&starred, text, false),
            "a star may stand for nothing"
        );
    }
}
