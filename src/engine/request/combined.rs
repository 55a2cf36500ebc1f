//! Asks other cores once for requests that follow each other in a client's input: changes of the cluster's slots, or CLIENT LIST.
//!
//! Each change is saved in nodes.conf and published to all cores before its reply, which takes milliseconds where the disk has to
//! confirm it. A pipeline that moves thousands of slots would wait for each of them; so all that have been read are saved and
//! published once. Each request still has its own reply, error and counters, as if it had come alone.
//!
//! **Bounds.** One question holds at most as many requests as a connection may run in a turn (`COMMANDS_MAX`), all of which
//! are in its input, which is bounded too.

use crate::net::Connection;
use slotwise_dispatch::admit;
use slotwise_dispatch::client::{Context as Invocation, Step};
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::Ask;

use crate::context::Context;
use crate::core::Core;
use crate::questions::Asked;
use crate::request::cursor::Requests;
use crate::request::parse::{LOOKAHEAD, Reading, Stop};

/// Most answers that the CLIENT LISTs of one question wait for, unless they were parsed together.
const ANSWERS_MAX: usize = 4096;

impl Core {
    /// Asks other cores for the requests of one kind with which the parsed ones begin, and parses more as long as there
    /// are no others. The connection waits for the answer. Returns how many requests have begun: none if there are
    /// fewer than two, or if each has to be looked at by itself.
    #[cold]
    pub(super) fn begin_combined(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        stop: &mut Stop,
        most: usize,
    ) -> usize {
        let client = &connection.client;
        let is_usual = (client.is_plain() || client.is_plain_but_restricted()) && !client.primary;
        if !is_usual
            || self.cx.has_restrictions()
            || connection.batch.is_some()
            || self.cx.shard.is_none()
            || self.cx.scripting.runs()
        {
            return 0;
        }
        let (mut asks, mut asked) = (Vec::new(), Vec::new());
        loop {
            let all = Args::new(bytes, &requests.spans, connection.client.caller());
            for item in &requests.items[asks.len()..] {
                let is_alike = |(ask, _): &(Ask, Asked)| {
                    let mut earlier = asks.iter().map(std::mem::discriminant);
                    earlier
                        .next()
                        .is_none_or(|it| it == std::mem::discriminant(ask))
                };
                let found = question_of(&self.cx, connection, &item.args(&all));
                let Some((ask, request)) = found.filter(is_alike) else {
                    break;
                };
                asks.push(ask);
                asked.push(request);
            }
            let Stop::More(at) = *stop else {
                break;
            };
            let begun = asks.len();
            if begun < requests.items.len()
                || begun + LOOKAHEAD > most
                || !matches!(asks[0], Ask::Control(_))
                    && (begun + LOOKAHEAD) * (self.cx.shards + 1) > ANSWERS_MAX
            {
                break;
            }
            *stop = Reading::parse(&self.cx, connection, bytes, &[], at, requests);
            if requests.items.len() == begun {
                break;
            }
        }
        let begun = asks.len();
        if begun < 2 {
            return 0;
        }
        self.cx.count_requests(connection, begun);
        connection.client.last_command = asked.last().map(|request| request.command);
        let (mut changes, mut lists) = (Vec::new(), Vec::new());
        for ask in asks {
            match ask {
                Ask::Control(ControlAsk::Cluster(change)) => changes.push(*change),
                list => lists.push(list),
            }
        }
        if lists.is_empty() {
            let ask = Ask::Control(ControlAsk::ClusterChanges(changes));
            self.questions.ask(
                &mut self.cx,
                &mut self.clients,
                &mut self.aof,
                connection,
                (ask, asked),
                None,
            );
        } else {
            self.questions.ask_each(
                &mut self.cx,
                &mut self.clients,
                &mut self.aof,
                connection,
                lists,
                asked,
            );
        }
        begun
    }
}

/// The question for one request, if that can be combined with others and may run.
fn question_of(cx: &Context, connection: &mut Connection, args: &Args<'_>) -> Option<(Ask, Asked)> {
    let command = admit::find(cx.table, args).ok()?;
    let Run::Client(handler) = command.spec.run else {
        return None;
    };
    let is_change = command.spec.flags.has(Flags::SAVED_TOGETHER) && cx.config.cluster_enabled;
    if !(is_change || command.is(Behavior::ListsClients))
        || admit::admit(
            &cx.config,
            command,
            &connection.client,
            args,
            cx.restrictions,
        )
        .is_err()
    {
        return None;
    }
    let core = cx.view(cx.clock.unix_ms());
    let mut context = Invocation {
        client: &mut connection.client,
        core: &core,
    };
    let step = handler(&mut context, args, &mut Reply::new(&mut Vec::new(), false));
    match step {
        Ok(Step::Ask { ask, then })
            if !is_change || matches!(ask, Ask::Control(ControlAsk::Cluster(_))) =>
        {
            Some((ask, Asked::new(command, args, then)))
        }
        _ => None,
    }
}
