//! Checks what the clients of a simulation have seen.
//!
//! The final values give the order of the writes to each key. From that follows a graph of which operation precedes which: by
//! their data, by real time, and by the documented pipeline order. The history is linearizable if and only if the graph has no
//! cycle (the method of Adya's dependency graphs). The state after a crash, and every prefix of the replication stream, must be
//! closed under these edges. `messages.rs` then adds what the subscribers have received.

use std::collections::{BTreeMap, BTreeSet};

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::{AppendFsync, Config};

use super::Verdict;
use super::client::{Client, Record, Value};
use super::workload::{KEY_SET, LEASE_MS, Meaning, OTHER_DB, QUEUES, TOKEN};
use super::{isolation, messages, pushes};

/// The arguments of a request.
pub(super) type Command = Vec<Vec<u8>>;

/// The final value of each key.
pub(super) type Values<'a> = BTreeMap<&'a str, Vec<u8>>;

/// How far the time of a command may lag: the engine reads the clock once per millisecond, and rounds down.
const CLOCK_LAG_MS: i64 = 2;

/// What the driver notes during a run.
pub(super) struct History {
    now: u64,
    syncs_always: bool,
    /// The server may refuse requests.
    may_refuse: bool,
    /// Scripts may exceed their time limit, and so interrupt other pipelines.
    has_busy_scripts: bool,
    /// The allowance for memory in flight is so small that reads may have to wait for it.
    has_backpressure: bool,
    /// The time of each crash, and the commands that recovery has kept.
    crashes: Vec<(u64, Vec<Command>)>,
    stream: Vec<Command>,
}

/// An operation with what its reply says.
pub(super) struct Node<'a> {
    pub client: usize,
    /// Its index among the operations of its client.
    pub position: usize,
    pub record: &'a Record,
    /// Keys with the tokens that it has seen.
    pub reads: Vec<(&'static str, Vec<u8>)>,
    /// Keys with a token and, if the reply says so, the length after it.
    pub writes: Vec<(&'static str, &'a [u8], Option<usize>)>,
    /// The server has said that it did not run.
    is_refused: bool,
    pushed: Vec<&'a [u8]>,
    popped: Vec<Vec<u8>>,
}

fn text(value: &Value) -> Verdict<Vec<u8>> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Text(text) => Ok(text.clone()),
        Value::Array(items) => Ok(items
            .iter()
            .map(text)
            .collect::<Verdict<Vec<_>>>()?
            .concat()),
        other => Err(format!("{other:?} is not a value")),
    }
}

impl<'a> Node<'a> {
    fn interpret(&mut self, meaning: &'a Meaning, reply: Option<&Value>) -> Verdict {
        match (meaning, reply) {
            (Meaning::Each(meanings), None) => {
                meanings
                    .iter()
                    .try_for_each(|it| self.interpret(it, None))?;
            }
            (Meaning::Each(meanings), Some(Value::Array(items)))
                if items.len() == meanings.len() =>
            {
                let mut pairs = meanings.iter().zip(items);
                pairs.try_for_each(|(meaning, item)| self.interpret(meaning, Some(item)))?;
            }
            (Meaning::Appended(key, token), None) => self.writes.push((key, token, None)),
            (Meaning::Appended(key, token), Some(Value::Integer(length))) => {
                let unit = if key.starts_with('s') { TOKEN } else { 1 };
                self.writes
                    .push((key, token, Some(*length as usize / unit)));
            }
            (Meaning::Unanswered(meaning), _) => self.interpret(meaning, None)?,
            (Meaning::Published(..), _) | (Meaning::Subscription { .. }, Some(Value::Push(_))) => {}
            (Meaning::Read(key) | Meaning::Copied(key), Some(value)) => {
                self.reads.push((key, text(value)?))
            }
            (Meaning::ReadAll(keys), Some(Value::Array(items))) if items.len() == keys.len() => {
                for (key, item) in keys.iter().zip(items) {
                    self.reads.push((key, text(item)?));
                }
            }
            (Meaning::Uniform { except }, Some(Value::Array(items))) if items.len() > 1 => {
                let differs = |(index, item)| Some(index) != *except && item != &items[0];
                if items.iter().enumerate().any(differs) {
                    return Err(format!("the keys of a key set differ: {items:?}"));
                }
            }
            (Meaning::AllOrNone(all), Some(Value::Integer(count))) if [0, *all].contains(count) => {
            }
            (Meaning::Absent, Some(Value::Null)) | (Meaning::EndTime, Some(Value::Array(_))) => {}
            (Meaning::Pushed(token), Some(Value::Integer(_))) => self.pushed.push(token),
            (Meaning::Popped, Some(Value::Array(items))) if items.len() == 2 => {
                self.popped.push(text(&items[1])?)
            }
            (Meaning::Popped, Some(Value::Text(token))) => self.popped.push(token.clone()),
            (Meaning::Equals(expected), Some(Value::Text(text))) if text == expected => {}
            (Meaning::Popped, Some(Value::Null)) | (Meaning::Nothing, _) | (_, None) => {}
            // A script within an EXEC was refused or killed.
            (_, Some(Value::Error(error))) if is_refusal(error) => {}
            (_, Some(reply)) => {
                return Err(format!("unexpected reply {:.200}", format!("{reply:?}")));
            }
        }
        Ok(())
    }

    pub fn name(&self) -> String {
        format!("client {} {:?}", self.client, self.record.op)
    }
}

fn is_refusal(error: &str) -> bool {
    let refusals = [
        "BUSY",
        "OOM",
        "EXECABORT",
        "ERR Script killed",
        "NOTBUSY",
        "UNKILLABLE",
    ];
    refusals.iter().any(|start| error.starts_with(start))
}

/// Edges between operations. Nodes beyond the operations stand for points in time.
pub(super) struct Graph<'a> {
    pub nodes: Vec<Node<'a>>,
    pub successors: Vec<Vec<(usize, &'static str)>>,
    /// For each token in the final state: its writer.
    pub writers: BTreeMap<&'a [u8], usize>,
}

impl Graph<'_> {
    pub fn add(&mut self, from: usize, to: usize, reason: &'static str) {
        if from != to {
            self.successors[from].push((to, reason));
        }
    }

    pub fn predecessors(&self) -> Vec<Vec<(usize, &'static str)>> {
        let mut predecessors = vec![Vec::new(); self.successors.len()];
        for (from, successors) in self.successors.iter().enumerate() {
            successors
                .iter()
                .for_each(|(to, reason)| predecessors[*to].push((from, *reason)));
        }
        predecessors
    }

    /// The nodes in an order that respects all edges.
    pub fn sort(&self) -> Verdict<Vec<usize>> {
        let predecessors = self.predecessors();
        let mut missing: Vec<usize> = predecessors.iter().map(Vec::len).collect();
        let mut order: Vec<usize> = (0..missing.len()).filter(|it| missing[*it] == 0).collect();
        let mut next = 0;
        while let Some(&node) = order.get(next) {
            next += 1;
            for &(to, _) in &self.successors[node] {
                missing[to] -= 1;
                order.extend((missing[to] == 0).then_some(to));
            }
        }
        let Some(mut node) = missing.iter().position(|count| *count > 0) else {
            return Ok(order);
        };
        let mut path: Vec<(usize, &str)> = Vec::new();
        while !path.iter().any(|(known, _)| *known == node) {
            let &(from, reason) = predecessors[node]
                .iter()
                .find(|it| missing[it.0] > 0)
                .expect("a cycle");
            path.push((node, reason));
            node = from;
        }
        let cycle = path.iter().skip_while(|(known, _)| *known != node);
        let steps = cycle.filter_map(|(node, reason)| {
            Some(format!(
                "{} follows by {reason}",
                self.nodes.get(*node)?.name()
            ))
        });
        Err(format!(
            "not linearizable:\n  {}",
            steps.collect::<Vec<_>>().join("\n  ")
        ))
    }

    /// Checks that positions never decrease along the edges for which `follows` is true. `position` has one for each token.
    fn check_positions(
        &self,
        order: &[usize],
        position: impl Fn(&[u8]) -> usize,
        follows: impl Fn(&str) -> bool,
    ) -> Verdict<Vec<(usize, usize)>> {
        // For each node: the greatest position among its predecessors and itself, and whose that is.
        let mut least = vec![(0, 0); self.successors.len()];
        for &index in order {
            if let Some(node) = self.nodes.get(index) {
                let tokens = node
                    .writes
                    .iter()
                    .filter(|it| self.writers.contains_key(it.1));
                let own: BTreeSet<usize> = tokens.map(|it| position(it.1)).collect();
                let (earlier, writer) = least[index];
                match own.first() {
                    Some(_) if own.len() > 1 => return Err(format!("{} is torn", node.name())),
                    Some(&own) if own < earlier => {
                        return Err(format!(
                            "{} is there without {}",
                            node.name(),
                            self.nodes[writer].name()
                        ));
                    }
                    Some(&own) => least[index] = (own, index),
                    None => {}
                }
            }
            for &(to, reason) in &self.successors[index] {
                if follows(reason) {
                    least[to] = least[to].max(least[index]);
                }
            }
        }
        Ok(least)
    }
}

/// The tokens that commands append.
fn tokens(command: &Command) -> Option<&[u8]> {
    matches!(&command[0][..], b"APPEND" | b"RPUSH").then(|| &command[2][..])
}

/// Applies a command to the values of the key set.
fn apply_to_key_set<'a>(key_set: &mut BTreeMap<&'a [u8], &'a [u8]>, command: &'a Command) {
    match &command[0][..] {
        b"MSET" => key_set.extend(
            command[1..]
                .chunks(2)
                .map(|pair| (&pair[0][..], &pair[1][..])),
        ),
        b"DEL" => command[1..]
            .iter()
            .for_each(|key| _ = key_set.remove(&key[..])),
        _ => {}
    }
}

fn is_whole(key_set: &BTreeMap<&[u8], &[u8]>) -> bool {
    let value = |key: &str| key_set.get(key.as_bytes());
    KEY_SET.iter().all(|key| value(key) == value(KEY_SET[0]))
}

impl History {
    pub fn new(config: &Config) -> Self {
        let has_busy_scripts = config.busy_reply_threshold_ms < 100;
        History {
            now: 0,
            syncs_always: config.appendfsync == AppendFsync::Always,
            may_refuse: config.maxmemory > 0 || has_busy_scripts,
            has_busy_scripts,
            has_backpressure: config.maxmemory > 0 || config.in_flight_memory_limit > 0,
            crashes: Vec::new(),
            stream: Vec::new(),
        }
    }

    /// A time later than all earlier ones.
    pub fn now(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    pub fn recover(&mut self, commands: Vec<Command>) {
        let now = self.now();
        self.crashes.push((now, commands));
    }

    /// Notes a state that must be consistent, but may lack acknowledged writes.
    pub fn roll_back(&mut self, commands: Vec<Command>) {
        self.crashes.push((0, commands));
    }

    pub fn replicate(&mut self, mut commands: Vec<Command>) {
        self.stream.append(&mut commands);
    }

    /// Checks everything. The last client has read the final state.
    pub fn check(&self, clients: &[Client]) -> Verdict {
        let nodes = self.interpret(clients)?;
        let last = nodes.iter().filter(|node| node.client == clients.len() - 1);
        let values: Values<'_> = last.flat_map(|node| node.reads.clone()).collect();
        if let Some(key) = QUEUES.iter().find(|key| !values.contains_key(*key)) {
            return Err(format!("the last client has not read {key}"));
        }
        check_queues(&nodes, &values)?;
        let mut graph = Graph {
            successors: vec![Vec::new(); nodes.len() + self.now as usize + 1],
            nodes,
            writers: BTreeMap::new(),
        };
        self.add_data_edges(&mut graph, &values)?;
        self.add_order_edges(&mut graph);
        let order = graph.sort()?;
        for (time, commands) in &self.crashes {
            let mut check = check_crash(&graph, &order, *time, commands);
            if self.syncs_always {
                check = check.and(pushes::check_events_are_durable(clients, *time, commands));
            }
            check.map_err(|problem| format!("after a crash, {problem}"))?;
        }
        let check = self.check_stream(&graph, &order);
        check.map_err(|problem| format!("on a replica, {problem}"))?;
        let mut problems = pushes::check(clients, &graph.nodes, &values);
        add_queue_edges(&mut graph);
        problems.extend(messages::check(&mut graph, clients, &values).err());
        problems.extend(check_slow_scripts(&graph.nodes).err());
        match problems.is_empty() {
            true => Ok(()),
            false => Err(problems.join("\n  and ")),
        }
    }

    fn interpret<'a>(&self, clients: &'a [Client]) -> Verdict<Vec<Node<'a>>> {
        let mut nodes = Vec::new();
        for (client, records) in clients.iter().map(|client| &client.records).enumerate() {
            for (position, record) in records.iter().enumerate() {
                let error = record
                    .replies
                    .iter()
                    .find(|it| matches!(it, Value::Error(_)));
                let reply = error.or(record.replies.last());
                let reply = reply.filter(|_| record.answered.is_some());
                let is_aborted = record.op.is_watched && reply == Some(&Value::Null);
                let mut node = Node {
                    client,
                    position,
                    record,
                    reads: Vec::new(),
                    writes: Vec::new(),
                    is_refused: is_aborted || matches!(reply, Some(Value::Error(_))),
                    pushed: Vec::new(),
                    popped: Vec::new(),
                };
                let outcome = match reply {
                    Some(Value::Error(error)) if !(self.may_refuse && is_refusal(error)) => {
                        Err(error.clone())
                    }
                    _ => node.interpret(&record.op.meaning, reply.filter(|_| !node.is_refused)),
                };
                outcome.map_err(|problem| format!("{}: {problem}", node.name()))?;
                nodes.push(node);
            }
        }
        Ok(nodes)
    }

    fn add_data_edges(&self, graph: &mut Graph<'_>, values: &Values<'_>) -> Verdict {
        let mut versions: BTreeMap<&str, Vec<Option<usize>>> = BTreeMap::new();
        let mut places: BTreeMap<&[u8], usize> = BTreeMap::new();
        for (key, value) in values.iter().filter(|(key, _)| !QUEUES.contains(key)) {
            versions.insert(key, vec![None; value.len() / TOKEN]);
            places.extend(value.chunks(TOKEN).zip(0..));
        }
        for (index, node) in graph.nodes.iter().enumerate() {
            let applied = node
                .writes
                .iter()
                .filter(|it| places.contains_key(it.1))
                .count();
            let has_run = applied > 0 || node.record.answered.is_some() && !node.is_refused;
            if has_run && (node.is_refused || applied < node.writes.len() && !self.may_refuse) {
                return Err(format!("{} has left {applied} writes", node.name()));
            }
            for &(key, token, length) in &node.writes {
                let place = places.get(token).copied();
                if length.is_some_and(|length| place.map(|it| it + 1) != Some(length)) {
                    return Err(format!(
                        "{} got length {length:?} for position {place:?}",
                        node.name()
                    ));
                }
                if let Some(place) = place {
                    versions.get_mut(key).expect("all keys were read")[place] = Some(index);
                    graph.writers.insert(token, index);
                }
            }
        }
        let (mut edges, time) = (Vec::new(), graph.nodes.len());
        for (key, writers) in &versions {
            let writers: Option<Vec<usize>> = writers.iter().copied().collect();
            let writers = writers.ok_or(format!("a write to {key} was applied twice"))?;
            edges.extend(writers.windows(2).map(|two| (two[0], two[1], "data")));
            for (index, node) in graph.nodes.iter().enumerate() {
                for (_, seen) in node.reads.iter().filter(|(read, _)| read == key) {
                    if !values[key].starts_with(seen) {
                        return Err(format!(
                            "{} has read a value that never existed",
                            node.name()
                        ));
                    }
                    let count = seen.len() / TOKEN;
                    if let Some(writer) = count.checked_sub(1).map(|last| writers[last]) {
                        let is_script = matches!(node.record.op.name(), b"EVAL" | b"FCALL");
                        edges.push((writer, index, if is_script { "data" } else { "reading" }));
                        let answered = node.record.answered;
                        edges.extend(answered.map(|it| (writer, time + it as usize, "time")));
                    }
                    edges.extend(writers.get(count).map(|next| (index, *next, "overwriting")));
                    let exec = graph
                        .nodes
                        .get(index + 1)
                        .filter(|it| it.record.op.is_watched);
                    let has_committed =
                        exec.is_some_and(|it| it.writes.first().is_some_and(|it| it.2.is_some()));
                    if has_committed && writers.get(count) != Some(&(index + 1)) {
                        return Err(format!("{}: the watch has missed a write", node.name()));
                    }
                }
            }
            if !self.has_busy_scripts {
                isolation::check(&graph.nodes, key, &writers, self.has_backpressure)?;
            }
        }
        edges
            .into_iter()
            .for_each(|(from, to, reason)| graph.add(from, to, reason));
        Ok(())
    }

    fn add_order_edges(&self, graph: &mut Graph<'_>) {
        let time = graph.nodes.len();
        (time..time + self.now as usize).for_each(|point| graph.add(point, point + 1, "time"));
        for index in 0..time {
            let Node { client, record, .. } = graph.nodes[index];
            if index > 0 && graph.nodes[index - 1].client == client {
                graph.add(index - 1, index, "pipeline order");
            }
            graph.add(time + record.sent as usize, index, "time");
            record
                .answered
                .inspect(|it| graph.add(index, time + *it as usize, "time"));
        }
    }

    fn check_stream(&self, graph: &Graph<'_>, order: &[usize]) -> Verdict {
        if self.stream.is_empty() {
            return Ok(());
        }
        let (mut units, mut key_set) = (BTreeMap::new(), BTreeMap::new());
        let (mut unit, mut is_in_multi, mut is_in_other_db) = (1, false, false);
        for command in &self.stream {
            if command[0] == b"SELECT" {
                is_in_other_db = command[1] != b"0";
            }
            if let Some(token) = tokens(command)
                && is_in_other_db != OTHER_DB.iter().any(|key| key.as_bytes() == command[1])
            {
                return Err(format!("{} is in the wrong database", token.escape_ascii()));
            }
            is_in_multi = command[0] == b"MULTI" || is_in_multi && command[0] != b"EXEC";
            units.extend(tokens(command).map(|token| (token, unit)));
            apply_to_key_set(&mut key_set, command);
            if !is_in_multi && !is_whole(&key_set) {
                return Err("an MSET or DEL is torn".to_owned());
            }
            unit += usize::from(!is_in_multi);
        }
        if let Some((_, writer)) = graph.writers.iter().find(|it| !units.contains_key(it.0)) {
            return Err(format!("{} is missing", graph.nodes[*writer].name()));
        }
        graph
            .check_positions(order, |token| units[token], is_durable)
            .map(drop)
    }
}

/// Whether recovered and replicated data must respect an edge. What a read has returned matters only to a script, or once the
/// client has received it.
pub(super) fn is_durable(reason: &str) -> bool {
    !matches!(reason, "overwriting" | "reading")
}

/// Checks the commands that were recovered from a crash at `time`.
fn check_crash(graph: &Graph<'_>, order: &[usize], time: u64, commands: &[Command]) -> Verdict {
    let mut key_set = BTreeMap::new();
    commands
        .iter()
        .for_each(|command| apply_to_key_set(&mut key_set, command));
    if !is_whole(&key_set) {
        return Err("an MSET or DEL is torn".to_owned());
    }
    let mut kept = BTreeSet::new();
    // A BLMOVE between shards is logged as a pop and another push.
    let appends = commands
        .iter()
        .filter(|it| !it.get(1).is_some_and(|key| key.starts_with(b"q")));
    if let Some(token) = appends.filter_map(tokens).find(|it| !kept.insert(*it)) {
        return Err(format!("{} is recovered twice", token.escape_ascii()));
    }
    let least = graph.check_positions(
        order,
        |token| usize::from(!kept.contains(token)),
        is_durable,
    )?;
    match least[graph.nodes.len() + time as usize] {
        (0, _) => Ok(()),
        (_, writer) => Err(format!(
            "{} is lost, although a client has seen it",
            graph.nodes[writer].name()
        )),
    }
}

/// An element is pushed before it is popped.
fn add_queue_edges(graph: &mut Graph<'_>) {
    let (mut pushers, mut edges) = (BTreeMap::new(), Vec::new());
    for (index, node) in graph.nodes.iter().enumerate() {
        pushers.extend(node.pushed.iter().map(|token| (*token, index)));
    }
    for (index, node) in graph.nodes.iter().enumerate() {
        let known = node.popped.iter().filter_map(|it| pushers.get(&it[..]));
        edges.extend(known.map(|pusher| (*pusher, index)));
    }
    for (from, to) in edges {
        graph.add(from, to, "popping");
    }
}

/// Every element of a queue is popped once or is still there, unless a client has disconnected during a pop.
fn check_queues(nodes: &[Node<'_>], values: &Values<'_>) -> Verdict {
    let left = QUEUES.iter().flat_map(|key| values[key].chunks(TOKEN));
    let popped = nodes
        .iter()
        .flat_map(|node| &node.popped)
        .map(Vec::as_slice);
    let mut found = BTreeSet::new();
    if let Some(token) = left.chain(popped).find(|token| !found.insert(*token)) {
        return Err(format!("{} was delivered twice", token.escape_ascii()));
    }
    let is_open_pop = |it: &&Node<'_>| {
        matches!(it.record.op.meaning, Meaning::Popped) && it.record.answered.is_none()
    };
    let lost = nodes
        .iter()
        .flat_map(|node| &node.pushed)
        .filter(|it| !found.contains(*it));
    match lost.count() > nodes.iter().filter(is_open_pop).count() {
        true => Err("an element of a queue is lost".to_owned()),
        false => Ok(()),
    }
}

/// The commands behind a slow script see the time after it. `Workload::slow_script_and_ttls` generates these operations.
fn check_slow_scripts(nodes: &[Node<'_>]) -> Verdict {
    for four in nodes.windows(4) {
        let reply = |index: usize| four[index].record.replies.first();
        let (Meaning::EndTime, Some(Value::Array(time))) = (&four[0].record.op.meaning, reply(0))
        else {
            continue;
        };
        let number =
            |value: &Value| parse_i64(&text(value)?).ok_or(format!("{value:?} is not a time"));
        let end_ms = number(&time[0])? * 1000 + number(&time[1])? / 1000;
        if let Some(Value::Text(_)) = reply(1) {
            return Err(format!(
                "{} has read a key that expired during the script before it",
                four[1].name()
            ));
        }
        if let Some(&Value::Integer(deadline @ 0..)) = reply(3)
            && deadline - LEASE_MS < end_ms - CLOCK_LAG_MS
        {
            let early = end_ms - (deadline - LEASE_MS);
            return Err(format!(
                "{} has run {early} ms before the end of the script before it",
                four[2].name()
            ));
        }
    }
    Ok(())
}
