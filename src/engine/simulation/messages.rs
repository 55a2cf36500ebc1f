//! Adds messages, keyspace events and subscription changes to the graph of `history.rs`.
//!
//! A subscriber must receive exactly the messages of the operations between its SUBSCRIBE and its UNSUBSCRIBE, in the order of the
//! linearization. So consecutive messages order their operations, and a received message lies within the subscription. A missed one
//! lies before or after it, which gives an edge once the graph excludes one side. The remaining choices are not searched: the check
//! may overlook a violation, but reports no false one.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::client::{Client, Push, Value};
use super::history::{Graph, Values, is_durable};
use super::workload::{APPEND_CHANNEL, Meaning, STRINGS, TOKEN};

/// A message or keyspace event of an operation.
#[derive(Clone, Copy)]
struct Message {
    node: usize,
    /// It ascends with the commands of an operation.
    rank: usize,
    channel: &'static str,
    /// A reply, the final state or a subscriber shows that it was published.
    is_certain: bool,
}

/// A confirmed subscription.
struct Subscription {
    client: usize,
    channel: &'static str,
    /// The nodes of its SUBSCRIBE and of its confirmed UNSUBSCRIBE.
    begin: usize,
    end: Option<usize>,
    /// The client has disconnected without the reply to an UNSUBSCRIBE.
    may_have_ended: bool,
}

/// The pub/sub traffic of a run. A token identifies each message.
#[derive(Default)]
struct Traffic<'a> {
    messages: BTreeMap<&'a [u8], Message>,
    subscriptions: Vec<Subscription>,
    /// For each client, in order of arrival.
    received: Vec<Vec<(&'a Push, &'a [u8])>>,
}

/// Extends a graph without cycles, and checks that it still has none.
pub(super) fn check(graph: &mut Graph<'_>, clients: &[Client], values: &Values<'_>) -> Verdict {
    let mut traffic = Traffic::default();
    for (index, node) in graph.nodes.iter().enumerate() {
        let record = node.record;
        let reply = record.answered.and(record.replies.last());
        traffic.note_operation(graph, index, &record.op.meaning, reply);
    }
    for client in clients {
        traffic.note_received(client, values)?;
    }
    traffic.add_arrival_edges(graph);
    let replies = traffic.check_replies(graph, clients);
    let order = traffic
        .add_received_edges(graph)
        .and_then(|()| traffic.add_missed_edges(graph, clients));
    match (order, replies) {
        (Err(one), Err(other)) => Err(format!("{one}\n  and {other}")),
        (order, replies) => order.and(replies),
    }
}

impl<'a> Traffic<'a> {
    fn note_operation(
        &mut self,
        graph: &Graph<'_>,
        node: usize,
        meaning: &'a Meaning,
        reply: Option<&Value>,
    ) {
        let rank = self.messages.len();
        let message = |channel, is_certain| Message {
            node,
            rank,
            channel,
            is_certain,
        };
        match meaning {
            Meaning::Each(meanings) => {
                for (index, meaning) in meanings.iter().enumerate() {
                    let reply = match reply {
                        Some(Value::Array(items)) => items.get(index),
                        other => other,
                    };
                    self.note_operation(graph, node, meaning, reply);
                }
            }
            Meaning::Unanswered(meaning) => self.note_operation(graph, node, meaning, None),
            Meaning::Published(channel, token) => {
                let is_certain = matches!(reply, Some(Value::Integer(_)));
                self.messages.insert(token, message(*channel, is_certain));
            }
            Meaning::Appended(key, token) if STRINGS.contains(key) => {
                let event = message(APPEND_CHANNEL, graph.writers.contains_key(&token[..]));
                self.messages.insert(token, event);
            }
            &Meaning::Subscription { channel, begins } => {
                let client = graph.nodes[node].client;
                let mut open = self.subscriptions.iter_mut().filter(|it| it.end.is_none());
                let current = open.find(|it| it.client == client && it.channel == channel);
                match (current, begins, reply) {
                    (None, true, Some(Value::Push(_))) => self.subscriptions.push(Subscription {
                        client,
                        channel,
                        begin: node,
                        end: None,
                        may_have_ended: false,
                    }),
                    (Some(current), false, Some(Value::Push(_))) => current.end = Some(node),
                    (Some(current), false, None) => current.may_have_ended = true,
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// The event of an APPEND names only the key. No client unsubscribes from those events, so one that is still connected has
    /// received those of the last writes. For other clients they are only counted.
    fn note_received(&mut self, client: &'a Client, values: &'a Values<'_>) -> Verdict {
        let mut writes: BTreeMap<_, _> = values
            .iter()
            .map(|(key, value)| (key.as_bytes(), value.rchunks(TOKEN)))
            .collect();
        let mut received = Vec::new();
        for push in client.pushes.iter().rev() {
            let Some((channel, mut token)) = push.message() else {
                continue;
            };
            let unknown = || format!("no operation has caused {:?}", push.items);
            if channel == APPEND_CHANNEL.as_bytes() {
                let write = writes.get_mut(token).and_then(Iterator::next);
                token = write.ok_or_else(unknown)?;
                if !client.is_connected() {
                    continue;
                }
            }
            let message = self.messages.get_mut(token);
            let message = message.filter(|it| it.channel.as_bytes() == channel);
            message.ok_or_else(unknown)?.is_certain = true;
            received.push((push, token));
        }
        received.reverse();
        self.received.push(received);
        Ok(())
    }

    fn add_arrival_edges(&self, graph: &mut Graph<'_>) {
        for (push, token) in self.received.iter().flatten() {
            let arrival = graph.nodes.len() + push.arrived as usize;
            graph.add(self.messages[token].node, arrival, "time");
        }
    }

    /// A message precedes the replies to what its subscriber sends after any client has seen an effect of its operation. A
    /// subscriber's own message precedes the reply to its next operation.
    fn check_replies(&self, graph: &Graph<'_>, clients: &[Client]) -> Verdict {
        // For each node: the first time at which a client has seen something that depends on it.
        let mut seen = vec![usize::MAX; graph.successors.len()];
        for node in graph.sort()?.into_iter().rev() {
            let effects = graph.successors[node].iter().filter(|it| is_durable(it.1));
            let first = effects.map(|it| seen[it.0]).min().unwrap_or(usize::MAX);
            seen[node] = node.checked_sub(graph.nodes.len()).unwrap_or(first);
        }
        for (client, received) in self.received.iter().enumerate() {
            for (push, token) in received.iter().filter(|it| it.0.begun > 0) {
                let node = self.messages[token].node;
                let (sender, last) = (&graph.nodes[node], &clients[client].records[push.begun - 1]);
                if seen[node] < last.sent as usize
                    || sender.client == client && push.begun > sender.position + 1
                {
                    return Err(format!(
                        "the reply to client {client} {:?} has overtaken the message of {}",
                        last.op,
                        sender.name()
                    ));
                }
            }
        }
        Ok(())
    }

    /// If the messages of an operation are not adjacent, these edges form a cycle.
    fn add_received_edges(&self, graph: &mut Graph<'_>) -> Verdict {
        for (client, received) in self.received.iter().enumerate() {
            for two in received.windows(2) {
                let (first, second) = (self.messages[two[0].1], self.messages[two[1].1]);
                if first.node == second.node && first.rank >= second.rank {
                    return Err(format!(
                        "client {client} has received the messages of {} twice or out of command order",
                        graph.nodes[first.node].name()
                    ));
                }
                graph.add(first.node, second.node, "message order");
            }
            for (push, token) in received {
                let Message { node, channel, .. } = self.messages[token];
                let is_confirmed = |node: usize| graph.nodes[node].position < push.answered;
                let Some(subscription) = self.subscriptions.iter().find(|it| {
                    (it.client, it.channel) == (client, channel)
                        && is_confirmed(it.begin)
                        && !it.end.is_some_and(is_confirmed)
                }) else {
                    return Err(format!(
                        "client {client} has received the message of {} outside the confirmations",
                        graph.nodes[node].name()
                    ));
                };
                graph.add(subscription.begin, node, "a received message");
                if let Some(end) = subscription.end {
                    graph.add(node, end, "a received message");
                }
            }
        }
        graph.sort().map(drop)
    }

    /// The operations with a message on the channel that the client has never received.
    fn missed(&self, subscription: &Subscription) -> Vec<usize> {
        let received = self.received[subscription.client].iter();
        let received: BTreeSet<_> = received.map(|it| it.1).collect();
        let missed = self.messages.iter().filter(|(token, it)| {
            it.is_certain && it.channel == subscription.channel && !received.contains(*token)
        });
        missed.map(|(_, it)| it.node).collect()
    }

    fn add_missed_edges(&self, graph: &mut Graph<'_>, clients: &[Client]) -> Verdict {
        const REASON: &str = "a missed message";
        // Two nodes, and the operations that cannot lie between them.
        let mut undecided = Vec::new();
        for it in &self.subscriptions {
            let missed = self.missed(it);
            if let Some(end) = it.end {
                undecided.push((it.begin, end, missed));
            } else if clients[it.client].is_connected() {
                for node in missed {
                    graph.add(node, it.begin, REASON);
                }
            } else if let Some((_, last)) = self.received[it.client].last()
                && !it.may_have_ended
                && it.channel != APPEND_CHANNEL
            {
                // A client that has disconnected has no gap before its last message.
                undecided.push((it.begin, self.messages[last].node, missed));
            }
        }
        loop {
            graph.sort()?;
            let (predecessors, mut edges) = (graph.predecessors(), Vec::new());
            for (begin, end, missed) in undecided.iter_mut().filter(|it| !it.2.is_empty()) {
                let is_after_begin = reachable(&graph.successors, *begin);
                let is_before_end = reachable(&predecessors, *end);
                missed.retain(|&node| {
                    edges.extend(is_after_begin[node].then_some((*end, node)));
                    edges.extend(is_before_end[node].then_some((node, *begin)));
                    !is_after_begin[node] && !is_before_end[node]
                });
            }
            if edges.is_empty() {
                return Ok(());
            }
            for (from, to) in edges {
                graph.add(from, to, REASON);
            }
        }
    }
}

/// For each node: whether a path of at least one edge leads to it from `start`.
fn reachable(edges: &[Vec<(usize, &str)>], start: usize) -> Vec<bool> {
    let (mut is_reached, mut pending) = (vec![false; edges.len()], vec![start]);
    while let Some(node) = pending.pop() {
        for &(next, _) in &edges[node] {
            if !std::mem::replace(&mut is_reached[next], true) {
                pending.push(next);
            }
        }
    }
    is_reached
}
