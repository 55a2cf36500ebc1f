//! Memory of clients: what each takes, and closing the largest while all together take more than `maxmemory-clients`.
//!
//! Each core counts its own clients and publishes the sum and the size class of its largest client; sizes are classed by powers
//! of two as in Redis. The core whose largest client is in the highest class (the first of several) closes it and checks again;
//! once another core has the largest client, that core is called. Without a limit a connection is counted when the tick comes
//! round to it, for INFO; with one, after every piece of work on it.

use std::collections::BTreeSet;

use crate::net::Connection;
use slotwise_commands::server::admin::client_classes::{CLIENT_CLASSES, class_of};
use slotwise_commands::server::connection::client_line;
use slotwise_foundation::config::Config;
use slotwise_shard::mesh::message::{ClientKind, CoreMessage};

use crate::clients::Clients;
use crate::clients::limits::output_limits;
use crate::context::Context;

/// With a lower limit no client could talk to the server.
const LIMIT_MIN: u64 = 128 * 1024;

/// What a core counts of its clients.
#[derive(Debug, Default)]
pub(crate) struct ClientMemory {
    /// Bytes for the clients of all cores; zero for no limit.
    limit: u64,
    /// Clients that may be closed, by size class and place; empty without a limit.
    by_class: BTreeSet<(u8, u32)>,
    /// When another core was called last, in milliseconds on the steady clock.
    called_ms: i64,
}

impl ClientMemory {
    /// Whether clients are counted after every piece of work.
    #[inline]
    pub fn are_limited(&self) -> bool {
        self.limit > 0
    }

    /// Counts what a connection takes now.
    pub fn count_client(&mut self, cx: &Context, connection: &mut Connection) {
        if connection.state.is_closed() {
            return;
        }
        let bytes = connection.memory() as u64;
        let client = &connection.client;
        let may_be_closed = self.are_limited()
            && !client.no_evict
            && matches!(client.kind(), ClientKind::Normal | ClientKind::PubSub);
        let class = may_be_closed.then(|| class_of(bytes));
        self.set_counted(cx, connection, bytes, class);
    }

    /// Stops counting a connection that ends.
    pub fn discount_client(&mut self, cx: &Context, connection: &mut Connection) {
        self.set_counted(cx, connection, 0, None);
        set_referenced(cx, connection, (0, 0));
    }

    fn set_counted(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        bytes: u64,
        class: Option<u8>,
    ) {
        let counted = &mut connection.counted;
        if counted.class != class {
            let index = connection.place.index;
            if let Some(old) = counted.class {
                self.by_class.remove(&(old, index));
            }
            if let Some(new) = class {
                self.by_class.insert((new, index));
            }
            counted.class = class;
            let largest = self.by_class.last();
            let largest = largest.map_or(0, |(class, _)| u64::from(*class) + 1);
            cx.counters().largest_client.set(largest);
        }
        if counted.bytes != bytes {
            let change = bytes.wrapping_sub(std::mem::replace(&mut counted.bytes, bytes));
            cx.server.observatory.client_bytes.add(cx.index, change);
        }
    }

    /// Bytes that must not cause the eviction of keys: what clients take above their limit, since clients are closed first,
    /// though the core that has to close them may be a busy one. Zero without a limit.
    pub fn excess_of_clients(&self, cx: &Context) -> u64 {
        if !self.are_limited() {
            return 0;
        }
        let may_close = || cx.server.observatory.sum(|core| core.largest_client.get()) > 0;
        let bytes = cx.server.observatory.client_bytes.get();
        let beyond = bytes.saturating_sub(self.limit);
        if beyond > 0 && may_close() { beyond } else { 0 }
    }

    /// Calls the core that has the largest client. It checks the limit after every turn's work.
    fn call_to_limit_clients(&mut self, cx: &mut Context, core: usize) {
        if self.called_ms != cx.clock.steady_ms() {
            self.called_ms = cx.clock.steady_ms();
            cx.send(core, CoreMessage::Evict);
        }
    }
}

/// Counts the bytes that a connection's output holds by reference, for INFO.
pub(super) fn count_referenced(cx: &Context, connection: &mut Connection) {
    if !connection.state.is_closed() {
        set_referenced(cx, connection, connection.output.referenced_bytes());
    }
}

fn set_referenced(cx: &Context, connection: &mut Connection, new: (u64, u64)) {
    let old = std::mem::replace(&mut connection.counted.referenced, new);
    cx.counters().output_shared.add(new.0.wrapping_sub(old.0));
    cx.counters().output_unshared.add(new.1.wrapping_sub(old.1));
}

impl Context {
    /// The hard output limit of a client and `maxmemory-clients`; `u64::MAX` where one does not apply.
    fn hard_limits(&self, connection: &Connection) -> [u64; 2] {
        let client = &connection.client;
        let memory = if client.no_evict {
            0
        } else {
            limit_of(&self.config)
        };
        let limits = [output_limits(self, connection).hard_bytes, memory];
        limits.map(|limit| {
            if limit == 0 || client.primary {
                u64::MAX
            } else {
                limit
            }
        })
    }

    /// The bytes of further replies beyond which a client is closed.
    pub fn reply_budget(&self, connection: &Connection) -> usize {
        let [output, memory] = self.hard_limits(connection);
        (output.min(memory) as usize).saturating_sub(connection.output.owed())
    }
}

/// Bytes that all clients may take; zero for no limit.
fn limit_of(config: &Config) -> u64 {
    let limit = config.clients_bytes_max();
    if limit == 0 { 0 } else { limit.max(LIMIT_MIN) }
}

impl Clients {
    /// Applies the configured limit. When a limit is first set, all clients are counted.
    pub fn client_memory_configured(&mut self, cx: &mut Context) {
        let was_limited = self.memory.are_limited();
        self.memory.limit = limit_of(&cx.config);
        if was_limited != self.memory.are_limited() {
            self.count_all_clients(cx);
        }
        self.limit_clients(cx);
    }

    fn count_all_clients(&mut self, cx: &Context) {
        for index in 0..self.connections.len() {
            if let Some(mut connection) = self.connections.take_at(index) {
                self.memory.count_client(cx, &mut connection);
                self.connections.put(connection);
            }
        }
    }

    /// How many clients may be closed of each size class, and the bytes they take.
    pub fn client_classes(&self) -> Vec<(usize, u64)> {
        let mut classes = vec![(0, 0); usize::from(CLIENT_CLASSES)];
        for (class, index) in &self.memory.by_class {
            let (clients, bytes) = &mut classes[usize::from(*class)];
            *clients += 1;
            let connection = self.connections.get(*index as usize);
            *bytes += connection.map_or(0, |connection| connection.counted.bytes);
        }
        classes
    }

    /// Closes the largest clients while all together take more than the limit.
    pub fn limit_clients(&mut self, cx: &mut Context) {
        while self.memory.are_limited()
            && cx.server.observatory.client_bytes.get() > self.memory.limit
        {
            let cores = cx.server.observatory.cores().iter();
            let largest = cores
                .enumerate()
                .map(|(index, core)| (core.largest_client.get(), std::cmp::Reverse(index)))
                .max();
            match largest {
                Some((class, std::cmp::Reverse(index))) if class > 0 => {
                    if index != cx.index {
                        self.memory.call_to_limit_clients(cx, index);
                        return;
                    }
                }
                _ => return, // no client is left that may be closed
            }
            let Some(&(_, index)) = self.memory.by_class.last() else {
                return;
            };
            let Some(mut connection) = self.connections.take_at(index as usize) else {
                return;
            };
            self.evict_client(cx, &mut connection);
            self.put_back(cx, connection);
        }
    }

    fn evict_client(&mut self, cx: &mut Context, connection: &mut Connection) {
        let facts = connection.facts(cx.index);
        let line = client_line(&connection.client, &facts, cx.clock.steady_ms());
        log::info!(
            "Evicting client: {}",
            String::from_utf8_lossy(&line).trim_end()
        );
        cx.counters().evicted_clients.add(1);
        self.shut_down(cx, connection);
    }

    /// Applies the limits to a client whose requests are running and have produced large replies.
    #[cold]
    pub fn limit_replies(&mut self, cx: &mut Context, connection: &mut Connection) {
        self.limit_output(cx, connection);
        if cx.reply_budget(connection) == 0 {
            self.close_over_budget(cx, connection);
        }
    }

    /// Closes a client whose replies exceed its budget or the available memory.
    #[cold]
    pub fn close_over_budget(&mut self, cx: &mut Context, connection: &mut Connection) {
        match cx.hard_limits(connection) {
            _ if connection.state.is_closed() => {}
            [u64::MAX, u64::MAX] => {
                let client = &connection.client;
                log::warn!(
                    "Closing client {} ({}): its replies do not fit into the available memory",
                    client.id,
                    client.peer
                );
                cx.counters().output_limit_closed.add(1);
                self.shut_down(cx, connection);
            }
            [output, memory] if output <= memory => self.close_for_output(cx, connection, output),
            _ => self.evict_client(cx, connection),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_bytes_or_a_part_of_maxmemory_and_never_tiny() {
        let with = |pairs: &[(&str, &str)]| {
            let pairs: Vec<(&[u8], &[u8])> = pairs
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
                .collect();
            let context = slotwise_foundation::config::SetContext {
                client_is_local: true,
                loading: false,
            };
            limit_of(&Config::default().set(&pairs, context).unwrap().config)
        };
        assert_eq!(with(&[]), 0);
        assert_eq!(with(&[("maxmemory-clients", "3mb")]), 3 << 20);
        assert_eq!(with(&[("maxmemory-clients", "1")]), LIMIT_MIN);
        assert_eq!(with(&[("maxmemory-clients", "7%")]), 0);
        assert_eq!(
            with(&[("maxmemory-clients", "7%"), ("maxmemory", "100mb")]),
            (100 << 20) * 7 / 100
        );
    }
}
