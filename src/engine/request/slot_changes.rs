//! Changes of the cluster's slots that follow each other in a client's input go to the control core as one question.
//!
//! Each change is saved in nodes.conf and published to all cores before its reply, which takes milliseconds where the disk has to
//! confirm it. A pipeline that moves thousands of slots would wait for each of them; so all that have been read are saved and
//! published once. Each request still has its own reply, error and counters, as if it had come alone.
//!
//! **Bounds.** One question holds at most as many requests as a connection may run in a turn (`COMMANDS_MAX`), all of which
//! are in its input, which is bounded too.

use crate::command::admit;
use crate::command::client::{Context as Invocation, Step};
use crate::command::spec::{Flags, Run};
use crate::mesh::control_message::{ClusterAsk, ControlAsk};
use crate::mesh::message::Ask;
use crate::net::Connection;
use crate::resp::Reply;
use crate::resp::request::{Args, Span};

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::questions::Asked;
use crate::engine::request::parse::{Item, LOOKAHEAD, Stop};

impl Core {
    /// Asks the control core to make the changes of slots with which the parsed requests begin, and parses more as long as there
    /// are only such changes. The connection waits for the answer. Returns how many requests have begun: none if there are
    /// fewer than two, or if each has to be looked at by itself.
    #[cold]
    pub(crate) fn begin_slot_changes(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        (spans, items, stop): (&mut Vec<Span>, &mut Vec<Item>, &mut Stop),
        most: usize,
    ) -> usize {
        let client = &connection.client;
        let is_usual = (client.is_plain() || client.is_plain_but_restricted()) && !client.primary;
        if !is_usual
            || self.cx.has_gates()
            || connection.batch.is_some()
            || self.cx.shard.is_none()
            || self.cx.scripting.runs()
            || !self.cx.config.cluster_enabled
        {
            return 0;
        }
        let (mut asks, mut asked) = (Vec::new(), Vec::new());
        loop {
            let all = Args::new(bytes, spans, connection.client.caller());
            for item in &items[asks.len()..] {
                let Some((ask, request)) = slot_change(&self.cx, connection, &item.args(&all))
                else {
                    break;
                };
                asks.push(ask);
                asked.push(request);
            }
            let Stop::More(at) = *stop else {
                break;
            };
            let begun = asks.len();
            if begun < items.len() || begun + LOOKAHEAD > most {
                break;
            }
            *stop = self
                .reading
                .parse(&self.cx, connection, bytes, &[], at, (spans, items));
            if items.len() == begun {
                break;
            }
        }
        let begun = asks.len();
        if begun < 2 {
            return 0;
        }
        connection.commands += begun as u64;
        connection.client.last_command = asked.last().map(|request| request.command);
        let ask = Ask::Control(ControlAsk::ClusterChanges(asks));
        self.ask(connection, ask, asked, None);
        begun
    }
}

/// The question to the control core for one request, if that changes slots and may run.
fn slot_change(
    cx: &Context,
    connection: &mut Connection,
    args: &Args<'_>,
) -> Option<(ClusterAsk, Asked)> {
    let command = admit::find(cx.table, args).ok()?;
    let Run::Client(handler) = command.spec.run else {
        return None;
    };
    if !command.spec.flags.has(Flags::SAVED_TOGETHER)
        || admit::admit(command, &connection.client, args, cx.gates).is_err()
    {
        return None;
    }
    let core = cx.view(cx.clock.unix_ms());
    let mut context = Invocation {
        client: &mut connection.client,
        core: &core,
    };
    let step = handler(&mut context, args, &mut Reply::new(&mut Vec::new(), false));
    let Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::Cluster(ask)),
        then,
    }) = step
    else {
        return None;
    };
    Some((*ask, Asked::new(command, args, then)))
}
