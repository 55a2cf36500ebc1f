//! The merge of the shards' effect streams into one stream of commands.
//!
//! Each shard sends its effects in blocks, with stamps that order the blocks of all shards (`mesh/flow.rs`): what a
//! client did after a reply comes after all that the reply depends on. Effects of one shard alone are written as they
//! come, with a SELECT where the database changes. A step over several shards waits at the head of each participant's
//! queue until all have reached it, and is written as one MULTI ... EXEC. A barrier waits for all shards and marks one
//! offset of the stream. Steps that share two shards, and steps and barriers, have the same order in every queue that
//! holds both (docs/design/shards.md says why). So the oldest of those at the heads becomes complete sooner or later,
//! and nothing waits for ever.
//!
//! Within a step, a command that all shards recorded alike (FLUSHALL) is written once, after all that the parts did
//! before it and before all that they did afterwards.
//!
//! The work is linear in the size of the blocks, and a run can stop between any two steps, so the caller can bound it.

use std::collections::VecDeque;
use std::ops::Range;

use smallvec::SmallVec;

use crate::base::number::format_i64;
use crate::effect::{Block, Marked, Part};

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
/// The work that a run counts for looking at one mark or one input, in bytes of copying.
const VISIT: usize = 16;

/// Receives the merged stream.
pub trait Sink {
    /// The next bytes are whole commands of shard `source` alone, or of no single shard; `db` is selected there.
    fn begin_run(&mut self, _source: Option<usize>, _db: u32) {}
    /// The next bytes of the stream.
    fn append(&mut self, bytes: &[u8]);
    /// All shards have passed this barrier: the stream up to here is that of the cut. `db` is the database of the last
    /// command; a SELECT precedes the next one.
    fn on_barrier(&mut self, number: u64, db: u32);
    /// A block has been read to its end.
    fn on_done(&mut self, shard: usize, block: Block);
}

/// One shard's blocks that have not been merged.
#[derive(Debug, Default)]
struct Input {
    blocks: VecDeque<Block>,
    /// How far the first block has been merged: bytes, marks.
    at: usize,
    mark: usize,
    /// The database selected there.
    db: Option<u32>,
    /// Blocks merged since the beginning.
    done: u64,
    /// What the input has reached, if it waits there for other inputs.
    waits: Option<Head>,
}

/// What an input shares with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Head {
    /// A part of a step.
    Part(u64),
    /// A barrier.
    Barrier(u64),
}

/// Where a shard's part of a cross-shard transaction ends in its block.
struct PartEnd {
    /// Offset after its last command.
    at: usize,
    /// Index after its last mark.
    mark: usize,
    /// Length of the EXEC that follows.
    tail: usize,
}

/// See the head of the file.
#[derive(Debug)]
pub struct Merge {
    inputs: Vec<Input>,
    /// The database selected at the end of the stream; `None` if a SELECT must precede the next command.
    db: Option<u32>,
    /// The last run merged blocks with stamps below this.
    below: u64,
    /// The last run stopped before it had merged all of these.
    is_unfinished: bool,
    /// The work of the current run: bytes copied, and [`VISIT`] for each mark and input looked at.
    work: usize,
}

/// How many blocks of each input had been taken at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position(Vec<u64>);

impl Merge {
    /// A merge of the streams of `shards` shards.
    pub fn new(shards: usize) -> Self {
        Merge {
            inputs: (0..shards).map(|_| Input::default()).collect(),
            db: None,
            below: 0,
            is_unfinished: false,
            work: 0,
        }
    }

    /// Puts a SELECT before the next command: a reader begins there that does not know the database.
    pub fn forget_db(&mut self) {
        self.db = None;
    }

    /// The database of the last command of the stream; 0 before the first SELECT.
    pub fn db(&self) -> u32 {
        self.db.unwrap_or(0)
    }

    /// Forgets all that has not been merged: new flows begin. Earlier positions count as passed.
    pub fn reset(&mut self) {
        let Position(taken) = self.position();
        *self = Merge::new(taken.len());
        for (input, done) in self.inputs.iter_mut().zip(taken) {
            input.done = done;
        }
    }

    /// Takes a shard's next block.
    pub fn take(&mut self, shard: usize, block: Block) {
        let input = &mut self.inputs[shard];
        if input.blocks.is_empty() {
            input.db = block.db.or(input.db);
        }
        input.blocks.push_back(block);
    }

    /// The position after all blocks that have been taken so far.
    pub fn position(&self) -> Position {
        let handed = |input: &Input| input.done + input.blocks.len() as u64;
        Position(self.inputs.iter().map(handed).collect())
    }

    /// Whether everything up to a position has been merged.
    pub fn has_passed(&self, position: &Position) -> bool {
        let passed = |(input, upto): (&Input, &u64)| input.done >= *upto;
        self.inputs.iter().zip(&position.0).all(passed)
    }

    /// The stamp below which all blocks have been merged.
    pub fn merged_below(&self) -> u64 {
        let first = |input: &Input| input.blocks.front().map(|block| block.stamp);
        let left = self.inputs.iter().filter_map(first).min();
        left.map_or(self.below, |left| left.min(self.below))
    }

    /// Whether the last run stopped early.
    pub fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    /// Whether there are blocks for another run. The last run leaves those that later blocks of other shards may precede.
    pub fn has_more(&self) -> bool {
        if self.is_unfinished {
            return true;
        }
        let later = |input: &Input| {
            let block = input.blocks.front();
            block.is_some_and(|block| block.stamp >= self.below)
        };
        self.inputs.iter().any(later)
    }

    /// Merges blocks with stamps below `below`, in their order; all of these must have been taken. Stops early when its work
    /// has reached `most`, after a transaction or a range of one shard's effects. Returns the work, in bytes of copying.
    pub fn run(&mut self, below: u64, most: usize, sink: &mut impl Sink) -> usize {
        (self.below, self.is_unfinished, self.work) = (below, false, 0);
        while let Some(shard) = self.earliest() {
            if self.work >= most {
                self.is_unfinished = true;
                break;
            }
            self.work += self.inputs.len() * VISIT;
            let head = self.run_own(shard, sink);
            self.inputs[shard].waits = head;
            match head {
                None => self.end_block(shard, sink),
                Some(Head::Barrier(number)) => {
                    if self.inputs.iter().all(|input| input.waits == head) {
                        sink.on_barrier(number, self.db());
                        self.forget_db(); // a replica that gets this copy knows no database
                        for shard in 0..self.inputs.len() {
                            self.end_block(shard, sink);
                        }
                    }
                }
                Some(Head::Part(_)) => {
                    let waits = |one: &u16| self.inputs[usize::from(*one)].waits == head;
                    let part = self.part_of(shard).expect("the head is a part");
                    if part.shards.iter().all(waits) {
                        let shards = SmallVec::<[u16; 16]>::from_slice(&part.shards);
                        self.run_step(&shards, sink);
                    }
                }
            }
        }
        self.work
    }

    /// The shard with the earliest block that may be merged, among those that do not wait for others.
    fn earliest(&self) -> Option<usize> {
        let inputs = self.inputs.iter().enumerate();
        let free = inputs.filter(|(_, input)| input.waits.is_none());
        let stamps = free.filter_map(|(shard, input)| Some((input.blocks.front()?.stamp, shard)));
        let (stamp, shard) = stamps.min()?;
        (stamp < self.below).then_some(shard)
    }

    fn part_of(&self, shard: usize) -> Option<&Part> {
        let input = &self.inputs[shard];
        let mark = input.blocks.front()?.marks.get(input.mark)?;
        match &mark.what {
            Marked::Part(part) if mark.at == input.at => Some(part),
            _ => None,
        }
    }

    /// Writes the effects of one shard alone, up to what it shares with others. `None` at the end of its first block.
    fn run_own(&mut self, shard: usize, sink: &mut impl Sink) -> Option<Head> {
        let input = &self.inputs[shard];
        let block = input.blocks.front()?;
        let (mut end, mut head) = (block.bytes.len(), block.barrier.map(Head::Barrier));
        let mut source = Some(shard);
        // The search must end at the next part: a block may hold very many of them.
        for mark in &block.marks[input.mark..] {
            self.work += VISIT;
            match &mark.what {
                Marked::Part(part) => {
                    (end, head) = (mark.at, Some(Head::Part(part.number)));
                    break;
                }
                // Messages keep one order over all shards, so they belong to no single shard.
                Marked::ReplicasOnly { .. } => source = None,
                _ => {}
            }
        }
        sink.begin_run(source, self.db());
        self.emit(shard, end, None, sink);
        head
    }

    fn end_block(&mut self, shard: usize, sink: &mut impl Sink) {
        let input = &mut self.inputs[shard];
        if let Some(block) = input.blocks.pop_front() {
            (input.at, input.mark, input.waits) = (0, 0, None);
            input.done += 1;
            sink.on_done(shard, block);
        }
    }

    /// Writes a shard's bytes up to offset `to` of its first block. Within `part` it stops at the next command that
    /// every shard recorded, and returns true.
    fn emit(
        &mut self,
        shard: usize,
        to: usize,
        part: Option<&PartEnd>,
        sink: &mut impl Sink,
    ) -> bool {
        let Input {
            blocks,
            at,
            mark,
            db,
            ..
        } = &mut self.inputs[shard];
        let Some(block) = blocks.front() else {
            return false;
        };
        let marks = &block.marks[..part.map_or(block.marks.len(), |end| end.mark)];
        loop {
            let next = marks.get(*mark).filter(|mark| mark.at <= to);
            let until = next.map_or(to, |mark| mark.at);
            plain(&block.bytes, *at..until, *db, &mut self.db, sink);
            self.work += VISIT + until - *at;
            *at = until;
            let Some(next) = next else {
                return false;
            };
            match &next.what {
                Marked::Part(_) => return false,
                Marked::Everywhere { .. } if part.is_some() => return true,
                Marked::Everywhere { .. } => {}
                Marked::Select { length, db: new } => {
                    *at += length;
                    *db = Some(*new);
                }
                Marked::LogsOnly { length } => *at += length,
                Marked::ReplicasOnly { db, bytes } => {
                    plain(bytes, 0..bytes.len(), Some(*db), &mut self.db, sink);
                    self.work += bytes.len();
                }
            }
            *mark += 1;
        }
    }

    /// Writes a step whose parts are all at the heads.
    fn run_step(&mut self, shards: &[u16], sink: &mut impl Sink) {
        let mut ends = SmallVec::<[PartEnd; 16]>::new();
        for &shard in shards {
            let part = self.part_of(shard.into()).expect("the head is a part");
            let (head, length, tail, marks) = (part.head, part.length, part.tail, part.marks);
            let input = &mut self.inputs[usize::from(shard)];
            input.waits = None;
            input.mark += 1;
            ends.push(PartEnd {
                at: input.at + length - tail,
                mark: input.mark + marks,
                tail,
            });
            input.at += head;
        }
        let everywhere = shards.iter().zip(&ends).all(|(&shard, end)| {
            let input = &self.inputs[usize::from(shard)];
            input.is_one_command_everywhere(end)
        });
        let is_empty = shards.iter().zip(&ends).all(|(&shard, end)| {
            let input = &self.inputs[usize::from(shard)];
            (input.at, input.mark) == (end.at, end.mark)
        });
        let is_framed = !everywhere && !is_empty;
        sink.begin_run(None, self.db());
        if is_framed {
            sink.append(MULTI);
        }
        loop {
            let mut common = None;
            for (&shard, end) in shards.iter().zip(&ends) {
                if self.emit(shard.into(), end.at, Some(end), sink) {
                    common.get_or_insert(usize::from(shard));
                }
            }
            let Some(speaker) = common else {
                break;
            };
            // All shards are before the same command, which is written once.
            let input = &self.inputs[speaker];
            let (from, length) = (input.at, input.everywhere_here());
            if let Some(block) = input.blocks.front() {
                plain(
                    &block.bytes,
                    from..from + length,
                    input.db,
                    &mut self.db,
                    sink,
                );
            }
            for (&shard, end) in shards.iter().zip(&ends) {
                let input = &mut self.inputs[usize::from(shard)];
                let length = input.everywhere_here();
                if length > 0 && input.mark < end.mark {
                    input.at += length;
                    input.mark += 1;
                }
            }
        }
        if is_framed {
            sink.append(EXEC);
        }
        for (&shard, end) in shards.iter().zip(&ends) {
            self.inputs[usize::from(shard)].at += end.tail;
        }
    }
}

impl Input {
    /// Bytes of the next command if all shards of the step have recorded it; 0 otherwise.
    fn everywhere_here(&self) -> usize {
        let mark = self
            .blocks
            .front()
            .and_then(|block| block.marks.get(self.mark));
        match mark {
            Some(mark) if mark.at == self.at => match mark.what {
                Marked::Everywhere { length } => length,
                _ => 0,
            },
            _ => 0,
        }
    }

    /// Whether the current part, which ends at `end`, is only one such command.
    fn is_one_command_everywhere(&self, end: &PartEnd) -> bool {
        let Some(block) = self.blocks.front() else {
            return false;
        };
        let mut at = self.at;
        let mut marks = block.marks[self.mark..end.mark].iter();
        while let Some(mark) = marks.next() {
            match mark.what {
                Marked::Select { length, .. } if mark.at == at => at += length,
                Marked::Everywhere { length } => {
                    return mark.at == at && at + length == end.at && marks.next().is_none();
                }
                _ => return false,
            }
        }
        false
    }
}

/// Writes commands for a database. A SELECT stands within MULTI rather than before it, as Redis 7.2 writes it.
fn plain(
    bytes: &[u8],
    range: Range<usize>,
    db: Option<u32>,
    current: &mut Option<u32>,
    sink: &mut impl Sink,
) {
    if range.is_empty() {
        return;
    }
    let mut rest = &bytes[range];
    if db.is_some()
        && db != *current
        && let Some(after) = rest.strip_prefix(MULTI)
    {
        sink.append(MULTI);
        rest = after;
    }
    if !rest.is_empty() {
        select(db, current, sink);
        sink.append(rest);
    }
}

fn select(db: Option<u32>, current: &mut Option<u32>, sink: &mut impl Sink) {
    if let Some(number) = db
        && *current != db
    {
        let digits = format_i64(i64::from(number));
        let mut line = Vec::with_capacity(32);
        line.extend_from_slice(b"*2\r\n$6\r\nSELECT\r\n$");
        line.extend_from_slice(&format_i64(digits.len() as i64));
        line.extend_from_slice(b"\r\n");
        line.extend_from_slice(&digits);
        line.extend_from_slice(b"\r\n");
        sink.append(&line);
        *current = db;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;
    use crate::effect::{Effects, Step};
    use crate::resp::request::{Caller, OwnedArgs};

    /// The merged stream: each command's words joined by blanks, barriers as `|number`.
    #[derive(Default)]
    struct Out {
        bytes: Vec<u8>,
        barriers: Vec<(u64, usize, u32)>,
    }

    impl Sink for Out {
        fn append(&mut self, bytes: &[u8]) {
            self.bytes.extend_from_slice(bytes);
        }

        fn on_barrier(&mut self, number: u64, db: u32) {
            let commands = words(&self.bytes).len();
            self.barriers.push((number, commands, db));
        }

        fn on_done(&mut self, _: usize, _: Block) {}
    }

    fn words(bytes: &[u8]) -> Vec<String> {
        let text = String::from_utf8(bytes.to_vec()).unwrap();
        let commands = text.split('*').filter(|command| !command.is_empty());
        let words = commands.map(|command| {
            let lines = command.split("\r\n").skip(1);
            let words: Vec<&str> = lines.filter(|line| !line.starts_with('$')).collect();
            words.join(" ").trim().to_owned()
        });
        words.collect()
    }

    /// Shards that a test changes.
    struct Model {
        stamp: u64,
        shards: Vec<Effects>,
        /// Blocks that each shard has sent and the merge has not taken.
        ways: Vec<VecDeque<Block>>,
        steps: u64,
    }

    impl Model {
        fn new(shards: usize) -> Self {
            let streaming = |_| {
                let mut effects = Effects::default();
                effects.set_streamed(true);
                effects
            };
            Model {
                stamp: 0,
                shards: (0..shards).map(streaming).collect(),
                ways: (0..shards).map(|_| VecDeque::new()).collect(),
                steps: 0,
            }
        }

        fn set(&mut self, shard: usize, db: u32, key: &str) {
            let request: OwnedArgs = [&b"SET"[..], key.as_bytes()].into_iter().collect();
            let caller = Caller {
                db,
                ..Caller::default()
            };
            let effects = &mut self.shards[shard];
            effects.begin();
            effects.count(1);
            effects.end(&request.args(caller));
        }

        fn flush(&mut self, shard: usize, db: u32, name: &str) {
            let request: OwnedArgs = [&b"FLUSHALL"[..]].into_iter().collect();
            let effects = &mut self.shards[shard];
            effects.begin();
            effects.record_everywhere(db as usize, &[b"FLUSHALL", name.as_bytes()]);
            effects.end(&request.args(Caller::default()));
        }

        fn step(&mut self, work: impl FnOnce(&mut Self)) {
            for effects in &mut self.shards {
                assert!(effects.begin_unit());
            }
            work(self);
            let parts = |has_part: fn(&Effects) -> bool| -> Vec<u16> {
                let has_part = |shard: &u16| has_part(&self.shards[usize::from(*shard)]);
                (0..self.shards.len() as u16).filter(has_part).collect()
            };
            let (logged, streamed) = (parts(Effects::has_part), parts(Effects::has_streamed_part));
            self.steps += 1;
            let step = (streamed.len() > 1).then_some(Step {
                number: self.steps,
                logged: &logged,
                streamed: &streamed,
            });
            for effects in &mut self.shards {
                effects.end_unit(step);
            }
        }

        fn hand_on(&mut self, shard: usize, barrier: Option<u64>) {
            let mut block = Block::default();
            self.shards[shard].hand_on(&mut block);
            self.shards[shard].clear();
            (block.barrier, block.stamp) = (barrier, self.stamp);
            self.stamp += 1;
            self.ways[shard].push_back(block);
        }
    }

    fn merged(model: &mut Model) -> Out {
        let (mut merge, mut out) = (Merge::new(model.shards.len()), Out::default());
        for shard in 0..model.shards.len() {
            model.hand_on(shard, None);
            while let Some(block) = model.ways[shard].pop_front() {
                merge.take(shard, block);
            }
        }
        merge.run(u64::MAX, usize::MAX, &mut out);
        out
    }

    #[test]
    fn what_is_a_shards_own_goes_out_with_its_database() {
        let mut model = Model::new(2);
        model.set(0, 0, "a");
        model.set(0, 3, "b");
        model.set(1, 3, "c");
        model.set(1, 0, "d");
        model.shards[1].tell_replicas(0, 1, [&b"PUBLISH"[..]].into_iter());
        let out = merged(&mut model);
        let expected = "SELECT 0,SET a,SELECT 3,SET b,SET c,SELECT 0,SET d,PUBLISH";
        assert_eq!(words(&out.bytes).join(","), expected);
    }

    #[test]
    fn a_step_goes_out_once_as_one_block_when_all_its_parts_are_there() {
        let mut model = Model::new(3);
        model.set(1, 1, "before");
        model.step(|model| {
            model.set(0, 1, "a");
            model.set(2, 1, "b");
            model.set(2, 2, "c");
        });
        model.set(2, 2, "after");
        model.hand_on(2, None);
        let (mut merge, mut out) = (Merge::new(3), Out::default());
        merge.take(2, model.ways[2].pop_front().unwrap());
        let position = merge.position();
        merge.run(u64::MAX, usize::MAX, &mut out);
        assert_eq!(
            (words(&out.bytes).len(), merge.has_passed(&position)),
            (0, false)
        );
        for shard in [1, 0] {
            model.hand_on(shard, None);
            merge.take(shard, model.ways[shard].pop_front().unwrap());
        }
        merge.run(u64::MAX, usize::MAX, &mut out);
        let expected = "SELECT 1,SET before,MULTI,SET a,SET b,SELECT 2,SET c,EXEC,SET after";
        assert_eq!(words(&out.bytes).join(","), expected);
        assert!(merge.has_passed(&position));
    }

    #[test]
    fn every_transaction_reaches_replicas_whole_and_alone() {
        let mut random = Random::new(7200);
        for _ in 0..2000 {
            let mut model = Model::new(3);
            let mut expected = Vec::new();
            for unit in 0..5 {
                let mut commands = Vec::new();
                model.step(|model| {
                    for number in 0..=random.below(3) {
                        let name = format!("{unit}.{number}");
                        let (shard, db) = (random.below(3) as usize, random.below(2) as u32);
                        let command = match random.below(5) {
                            0 => {
                                (0..3).for_each(|shard| model.flush(shard, db, &name));
                                "FLUSHALL"
                            }
                            1 | 2 => {
                                let parts = [b"PUBLISH", name.as_bytes()].into_iter();
                                model.shards[shard].tell_replicas(db as usize, 2, parts);
                                "PUBLISH"
                            }
                            _ => {
                                model.set(shard, db, &name);
                                "SET"
                            }
                        };
                        commands.push(format!("SELECT {db} {command} {name}"));
                    }
                });
                commands.sort();
                expected.push(commands);
            }
            let stream = words(&merged(&mut model).bytes);
            let (mut found, mut open, mut select) = (Vec::new(), None, "");
            for command in &stream {
                match (command.as_str(), &mut open) {
                    ("MULTI", _) => assert!(open.replace(Vec::new()).is_none(), "{stream:?}"),
                    ("EXEC", _) => found.push(open.take().expect("EXEC follows MULTI")),
                    (command, _) if command.starts_with("SELECT") => select = command,
                    (command, Some(open)) => open.push(format!("{select} {command}")),
                    (command, None) => found.push(vec![format!("{select} {command}")]),
                }
            }
            found.iter_mut().for_each(|commands| commands.sort());
            found.sort();
            expected.sort();
            assert_eq!(found, expected, "{stream:?}");
        }
    }

    #[test]
    fn what_replicas_alone_are_told_is_a_part_of_its_transaction() {
        let publish = |model: &mut Model, shard: usize| {
            let parts = [&b"PUBLISH"[..]].into_iter();
            model.shards[shard].tell_replicas(0, 1, parts);
        };
        // Alone, beside a command of its shard, beside one of another, and with a step of two others.
        let mut model = Model::new(3);
        model.step(|model| publish(model, 0));
        model.step(|model| {
            publish(model, 0);
            model.set(0, 0, "a");
        });
        model.step(|model| {
            model.set(1, 0, "b");
            publish(model, 0);
        });
        model.step(|model| {
            model.set(1, 0, "c");
            model.set(2, 0, "d");
            publish(model, 0);
        });
        model.set(0, 0, "e");
        let commands = words(&merged(&mut model).bytes).join(",");
        let expected = "SELECT 0,PUBLISH,MULTI,PUBLISH,SET a,EXEC,MULTI,PUBLISH,SET b,EXEC,\
                        MULTI,PUBLISH,SET c,SET d,EXEC,SET e";
        assert_eq!(commands, expected);
        let log = |shard: usize| {
            let mut model = Model::new(3);
            model.step(|model| {
                model.set(1, 0, "b");
                publish(model, 0);
            });
            String::from_utf8(model.shards[shard].recorded().to_vec()).unwrap()
        };
        assert!(log(0).is_empty() && !log(1).contains('#'), "{}", log(1));
    }

    #[test]
    fn what_all_shards_record_alike_is_one_command_between_what_came_before_and_after() {
        let mut model = Model::new(3);
        model.step(|model| (0..3).for_each(|shard| model.flush(shard, 0, "x")));
        model.step(|model| {
            model.set(1, 0, "before");
            (0..3).for_each(|shard| model.flush(shard, 0, "y"));
            model.set(0, 0, "after");
            (0..3).for_each(|shard| model.flush(shard, 0, "z"));
            model.set(2, 0, "last");
        });
        let expected =
            "SELECT 0,FLUSHALL x,MULTI,SET before,FLUSHALL y,SET after,FLUSHALL z,SET last,EXEC";
        assert_eq!(words(&merged(&mut model).bytes).join(","), expected);
        // With one shard there are no parts.
        let mut model = Model::new(1);
        model.flush(0, 0, "x");
        assert_eq!(
            words(&merged(&mut model).bytes).join(","),
            "SELECT 0,FLUSHALL x"
        );
    }

    #[test]
    fn what_was_handed_on_first_goes_out_first_and_only_when_all_before_it_is_known() {
        let mut model = Model::new(3);
        for (number, shard) in [2, 0, 1, 1, 2, 0].into_iter().enumerate() {
            model.set(shard, 0, &number.to_string());
            model.hand_on(shard, None);
        }
        let (mut merge, mut out) = (Merge::new(3), Out::default());
        for shard in [1, 2, 0] {
            while let Some(block) = model.ways[shard].pop_front() {
                merge.take(shard, block);
            }
        }
        merge.run(4, usize::MAX, &mut out);
        let expected = "SELECT 0,SET 0,SET 1,SET 2,SET 3";
        assert_eq!(
            (words(&out.bytes).join(",").as_str(), merge.has_more()),
            (expected, true)
        );
        merge.run(6, usize::MAX, &mut out);
        assert_eq!(
            words(&out.bytes).join(","),
            format!("{expected},SET 4,SET 5")
        );
        assert!(!merge.has_more());
    }

    #[test]
    fn work_is_linear_in_the_transactions_of_a_block_and_bounded_in_each_run() {
        const MOST: usize = 4096;
        for (shards, width) in [(2, 2), (16, 2), (16, 16)] {
            let work_for = |steps: usize| {
                let mut model = Model::new(shards);
                for step in 0..steps {
                    let parts = (0..width).map(|part| (step + part) % shards);
                    model.step(|model| parts.for_each(|shard| model.set(shard, 0, "key")));
                }
                let (mut merge, mut out) = (Merge::new(shards), Out::default());
                for shard in 0..shards {
                    model.hand_on(shard, None);
                    merge.take(shard, model.ways[shard].pop_front().unwrap());
                }
                let mut total = 0;
                while !merge.has_passed(&merge.position()) {
                    let before = out.bytes.len();
                    let work = merge.run(u64::MAX, MOST, &mut out);
                    assert!((1..2 * MOST).contains(&work), "{work}");
                    assert!(out.bytes.len() - before < 2 * MOST);
                    total += work;
                }
                let execs = words(&out.bytes).into_iter().filter(|word| word == "EXEC");
                assert_eq!(execs.count(), steps);
                total
            };
            let (few, many) = (work_for(160), work_for(1600));
            assert!(many <= 11 * few, "{shards} shards: {few} and {many}");
        }
    }

    #[test]
    fn messages_for_replicas_count_as_work() {
        let (mut model, mut merge) = (Model::new(1), Merge::new(1));
        for _ in 0..10 {
            let parts = [&b"PUBLISH"[..], &[b'x'; 1000]].into_iter();
            model.shards[0].tell_replicas(0, 2, parts);
            model.hand_on(0, None);
            merge.take(0, model.ways[0].pop_front().unwrap());
        }
        let mut out = Out::default();
        merge.run(u64::MAX, 1000, &mut out);
        assert!(merge.is_unfinished() && out.bytes.len() < 2000);
        let position = merge.position();
        merge.reset();
        assert!(merge.has_passed(&position));
    }

    #[test]
    fn random_histories_keep_order_databases_whole_steps_and_whole_cuts() {
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut below = |n: usize| (random.next_u64() % n as u64) as usize;
            let shards = 1 + below(5);
            let mut model = Model::new(shards);
            let (mut merge, mut out) = (Merge::new(shards), Out::default());
            // What each shard did, in order: database and key; which step a key belongs to.
            let mut did: Vec<Vec<(u32, String)>> = vec![Vec::new(); shards];
            let mut step_of = std::collections::HashMap::new();
            let mut cuts: Vec<Vec<usize>> = Vec::new();
            for number in 0..below(120) {
                let key = |shard: usize, at: usize| format!("{number}-{shard}-{at}");
                match below(10) {
                    0..5 => {
                        let (shard, db) = (below(shards), below(3) as u32);
                        model.set(shard, db, &key(shard, 0));
                        did[shard].push((db, key(shard, 0)));
                    }
                    5..7 => {
                        let mut plan = Vec::new();
                        for shard in 0..shards {
                            for at in 0..below(3) {
                                plan.push((shard, below(3) as u32, key(shard, at)));
                            }
                        }
                        model.step(|model| {
                            for (shard, db, key) in &plan {
                                model.set(*shard, *db, key);
                            }
                        });
                        for (shard, db, key) in plan {
                            step_of.insert(key.clone(), number);
                            did[shard].push((db, key));
                        }
                    }
                    7..9 => model.hand_on(below(shards), None),
                    _ => {
                        let cut = cuts.len() as u64;
                        (0..shards).for_each(|shard| model.hand_on(shard, Some(cut)));
                        cuts.push(did.iter().map(Vec::len).collect());
                    }
                }
                for _ in 0..below(4) {
                    let shard = below(shards);
                    if let Some(block) = model.ways[shard].pop_front() {
                        merge.take(shard, block);
                    }
                }
                merge.run(u64::MAX, 1 + below(200), &mut out);
                while merge.is_unfinished() && below(4) > 0 {
                    assert!(merge.has_more());
                    merge.run(u64::MAX, 1 + below(200), &mut out);
                }
            }
            for shard in 0..shards {
                model.hand_on(shard, None);
                while let Some(block) = model.ways[shard].pop_front() {
                    merge.take(shard, block);
                }
            }
            merge.run(u64::MAX, usize::MAX, &mut out);
            assert!(merge.has_passed(&merge.position()), "seed {seed}");
            let (mut db, mut multi, mut got) = (0, None, vec![Vec::new(); shards]);
            let mut passed = Vec::new();
            let commands = words(&out.bytes);
            for (at, command) in commands.iter().enumerate() {
                while let Some((cut, _, _)) =
                    out.barriers.get(passed.len()).filter(|cut| cut.1 == at)
                {
                    passed.push((*cut, got.iter().map(Vec::len).collect::<Vec<_>>()));
                }
                match command.split_once(' ') {
                    Some(("SELECT", number)) => db = number.parse().unwrap(),
                    Some((_, key)) => {
                        let step = step_of.get(key);
                        assert!(multi.is_none() || multi == Some(step), "seed {seed}: {key}");
                        if multi == Some(None) {
                            panic!("seed {seed}: {key} is in no step");
                        }
                        let shard: usize = key.split('-').nth(1).unwrap().parse().unwrap();
                        got[shard].push((db, key.to_owned()));
                    }
                    None if command == "MULTI" => {
                        let inner = commands[at + 1..]
                            .iter()
                            .find_map(|next| next.strip_prefix("SET "));
                        multi = Some(inner.and_then(|key| step_of.get(key)));
                    }
                    None => multi = None,
                }
            }
            while passed.len() < out.barriers.len() {
                passed.push((passed.len() as u64, got.iter().map(Vec::len).collect()));
            }
            assert_eq!(got, did, "seed {seed}");
            let expected: Vec<_> = (0..).zip(cuts).collect();
            assert_eq!(passed, expected, "seed {seed}");
        }
    }
}
