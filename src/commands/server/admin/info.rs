//! INFO. The text is made in `observe/info.rs`; this gathers what it is made of. How replication stands is asked of the
//! control core, so that it is exact, unless it cannot have changed; a script, which cannot wait, sees what was reported last.

use slotwise_dispatch::client::{Client, Context, Step};
use slotwise_dispatch::permit;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::clock::unix_us;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{Ask, CoreAnswer, CoreAsk};
use slotwise_shard::observe::info::{Facts, Section, every_section, render, sections};
use slotwise_shard::replication::report::Report;

use super::Outcome;

pub(super) fn info(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let wanted = sections(args.iter_from(1));
    if wanted.contains(&Section::Replication) && !args.caller.from_script {
        // Within EXEC the answer must show a role that an earlier command has only requested.
        if !args.caller.deny_blocking
            && let Some(report) = context.core.server.replication.steady_report()
        {
            write(context, &wanted, Some(&report), reply);
            return Ok(Step::Done);
        }
        return Ok(Step::Ask {
            ask: Ask::Control(ControlAsk::Replication {
                note: as_note(&wanted),
            }),
            then: with_answer,
        });
    }
    if wanted.contains(&Section::Search) && !args.caller.from_script && !args.caller.deny_blocking {
        return Ok(Step::Ask {
            ask: Ask::Cores(CoreAsk::PublishIndexes {
                note: as_note(&wanted),
            }),
            then: with_answer,
        });
    }
    let report = context.core.server.replication.last_report();
    write(context, &wanted, report.as_deref(), reply);
    Ok(Step::Done)
}

/// Sections as bits, by their order in INFO.
fn as_note(sections: &[Section]) -> u32 {
    sections
        .iter()
        .fold(0, |bits, section| bits | 1 << *section as u32)
}

fn with_answer(
    context: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (report, note) = match answers.first() {
        Some(CoreAnswer::Replication { report, note }) => (Some(&**report), *note),
        Some(CoreAnswer::Count(note)) => (None, *note as u32),
        _ => return Ok(()),
    };
    let mut wanted = every_section();
    wanted.retain(|section| note & 1 << *section as u32 != 0);
    write(context, &wanted, report, reply);
    Ok(())
}

fn write(
    context: &Context<'_>,
    sections: &[Section],
    report: Option<&Report>,
    reply: &mut Reply<'_>,
) {
    if sections.is_empty() {
        reply.verbatim("txt", b""); // whoever asks so wants to know whether he may
        return;
    }
    let core = context.core;
    let names: Vec<_> = commands().all().iter().map(|it| it.name.as_str()).collect();
    let now = (unix_us(), core.steady_ms);
    let mut facts = Facts::now(core.server, core.config, &names, now);
    facts.replication = report;
    facts.shows_tags = sections.contains(&Section::Execution) && may_see_hot_keys(context.client);
    let text = render(sections, &facts);
    reply.verbatim("txt", text.as_bytes());
}

fn may_see_hot_keys(client: &Client) -> bool {
    let request = OwnedArgs::from_iter([&b"HOTKEYS"[..], b"GET"]);
    let args = request.args(client.caller());
    let is_permitted = |command| permit::denial(&client.user, command, &args).is_none();
    client.is_trusted() || commands().resolve(&args).is_some_and(is_permitted)
}
