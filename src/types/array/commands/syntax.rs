//! The declarations, arguments and reply items that the array commands share.

use slotwise_array::{Content, Element, INDEX_MAX, Span, error_texts};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Access, Acl, Command, Docs, Group, KeySpec};
use slotwise_foundation::base::number::{parse_u64, parse_u64_loose};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

pub(super) const ARRAY: Command = Command {
    acl: Acl::ARRAY,
    docs: Docs {
        group: Group::Array,
        since: "8.8.0",
        ..Docs::PLAIN
    },
    ..Command::PLAIN
};
pub(super) const READS: &[KeySpec] = &[KeySpec::one(1, Access::RO.and(Access::ACCESS))];
pub(super) const UPDATES: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::UPDATE))];
pub(super) const DELETES: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::DELETE))];

pub(super) type Indexes = smallvec::SmallVec<u64, 16>;

#[inline]
pub(super) fn parse_index(text: &[u8]) -> Result<u64, ErrorReply> {
    match parse_u64(text).or_else(|| parse_u64_loose(text)) {
        Some(index @ ..=INDEX_MAX) => Ok(index),
        _ => Err(error_texts::ARRAY_INDEX),
    }
}

/// Every `step`th argument after the key.
pub(super) fn parse_indexes(args: &Args<'_>, step: usize) -> Result<Indexes, ErrorReply> {
    let mut indexes = Indexes::with_capacity((args.len() - 2) / step);
    for at in (2..args.len()).step_by(step) {
        indexes.push(parse_index(args.get(at))?);
    }
    Ok(indexes)
}

/// The two arguments after the key.
pub(super) fn parse_span(args: &Args<'_>) -> Result<Span, ErrorReply> {
    Ok(Span::new(
        parse_index(args.get(2))?,
        parse_index(args.get(3))?,
    ))
}

pub(super) fn parse_limit(args: &Args<'_>, at: usize) -> Result<usize, ErrorReply> {
    match parse::integer(args, at)? {
        limit @ 1.. => Ok(limit as usize),
        _ => Err(error_texts::ARRAY_LIMIT),
    }
}

/// An integer, or a big number from 2^63 on.
#[inline]
pub(super) fn write_index(reply: &mut Reply<'_>, index: u64) {
    match i64::try_from(index) {
        Ok(index) => reply.integer(index),
        Err(_) => reply.big_number(itoa::Buffer::new().format(index)),
    }
}

pub(super) fn write_element(reply: &mut Reply<'_>, element: Option<&Element>) {
    let Some(element) = element else {
        return reply.null();
    };
    match element.content() {
        Content::Integer(value) => reply.bulk_integer(value),
        _ => element.with_text(|text| reply.bulk(text)),
    }
}
