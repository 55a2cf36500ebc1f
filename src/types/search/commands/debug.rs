//! _FT.DEBUG, as far as the tests of client libraries use it: to make a query time out.

use super::{command, docs, find};
use slotwise_dispatch::query::{Origin, Outcome};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::error_texts;

const TIME_OUT: [&str; 4] = ["TIMEOUT_AFTER_N", "0", "DEBUG_PARAMS_COUNT", "2"];

pub(super) const DEBUG: Command = command(
    "_FT.DEBUG",
    Arity::AtLeast(2),
    Flags::READONLY.and(Flags::ADMIN).and(Flags::SYSTEM),
    Run::Query(debug),
    docs(
        "8.0.0",
        "O(1)",
        "Runs a search that times out before its first result.",
        &[Argument::string("request").multiple()],
    ),
);

fn debug(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let end = args.len().saturating_sub(TIME_OUT.len());
    let is_search = end > 3 && args.is(1, "FT.SEARCH");
    if !is_search || !(end..).zip(TIME_OUT).all(|(at, word)| args.is(at, word)) {
        return Err(error_texts::SEARCH_DEBUG);
    }
    find::begin_with(origin, &args.part(1..end), true, |reply, _| reply)
}
