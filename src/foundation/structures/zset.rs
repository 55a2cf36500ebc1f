//! A sorted set in either of its forms, behind one set of operations.
//!
//! - *Packed*, reported as `listpack`: member, score, member, score in order, byte for byte what Redis stores, because
//!   DUMP and snapshots carry those bytes. Everything is a walk over at most a few hundred entries.
//! - *Tree*, reported as `skiplist`: a table from name to member beside the order of the members (`ordered.rs`). Both
//!   hold a handle of each member; the member itself is one allocation.
//!
//! Every range is first turned into ranks (`ranks_by_score`, `ranks_by_lex`), then read with `iter` or deleted with
//! `take_ranks`; offset and limit are arithmetic on the ranks. A set turns from packed to tree when it outgrows the
//! limits that come in with each write, and only the caller's explicit wish turns it back.
//!
//! Invariants: packed scores are numbers and pairs strictly rise; table and order hold the same members.

mod memory;

mod packed;

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};

use super::deferred::{DeferredBox, Removal, Size};
use super::listpack::{Item, Listpack, Needle, Pos, TextBuffer};
use super::member::Member;
use super::ordered::{self, LexBound, Ordered, ScoreBound};
use super::ordered_walk::{Direction, OrderedWalk};
use super::table::Table;

use crate::base::hash::hash;
use packed::{score_checked, score_of};

/// A sorted set.
#[derive(Debug)]
pub struct Zset {
    form: Form,
}

#[derive(Debug)]
enum Form {
    Packed(Listpack),
    Tree(DeferredBox<Tree>),
}

struct Tree {
    table: Table<Member>,
    order: Ordered,
    /// A walk against a cut; in a box of its own, since most sets never have one.
    walk: Option<Box<Walk>>,
}

/// A walk with what writes have made it keep.
struct Walk {
    order: OrderedWalk,
    /// Pairs of the cut that are there no more, or with another score.
    kept: Vec<(Box<[u8]>, f64)>,
    kept_bytes: usize,
    /// Pairs of the cut still to be given.
    left: usize,
}

/// What a kept pair costs beside its name.
const KEPT_BYTES: usize = 40;

impl Walk {
    /// To be called before a score changes; see [`OrderedWalk::before_write`].
    #[cold]
    fn before_write(&mut self, name: &[u8], old: Option<f64>, new: Option<f64>) {
        if let Some(score) = old
            && self.order.before_write(name, old, new)
        {
            self.kept.push((name.into(), score));
            self.kept_bytes += KEPT_BYTES + name.len();
        } else if old.is_none() {
            let owed = self.order.before_write(name, None, new);
            debug_assert!(!owed, "what was not there is owed to nobody");
        }
    }
}

/// How large a packed set may be: `zset-max-listpack-entries` and `zset-max-listpack-value`.
#[derive(Clone, Copy, Debug)]
pub struct PackLimits {
    /// Most members.
    pub entries_max: usize,
    /// Longest member, in bytes.
    pub value_bytes_max: usize,
}

impl PackLimits {
    fn admit(self, entries: usize, value_bytes: usize) -> bool {
        entries <= self.entries_max && value_bytes <= self.value_bytes_max
    }
}

/// The options of ZADD. Contradictory ones are refused before they come here.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddOptions {
    /// NX: only add.
    pub only_new: bool,
    /// XX: only update.
    pub only_existing: bool,
    /// GT: update only to a higher score.
    pub only_greater: bool,
    /// LT: update only to a lower score.
    pub only_less: bool,
    /// INCR: the score is added to the present one.
    pub increment: bool,
}

/// What an addition did.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Added {
    /// A new member with this score.
    New(f64),
    /// A member's score changed.
    Updated {
        /// The score before.
        old: f64,
        /// The score now.
        new: f64,
    },
    /// The member had this score already.
    Same(f64),
    /// The options forbade it. (ZADD INCR replies nil.)
    Refused,
    /// The sum of an increment would not be a number; nothing changed.
    NotANumber,
}

/// A member's name, and its score.
pub type Pair<'a> = (Item<'a>, f64);

/// The order of a sorted set: by score, then by name.
#[inline]
pub fn compare_pairs((name, score): &Pair<'_>, (other_name, other_score): &Pair<'_>) -> Ordering {
    let scores = score.partial_cmp(other_score).unwrap_or(Ordering::Equal);
    scores.then_with(|| {
        name.text(&mut TextBuffer::new())
            .cmp(other_name.text(&mut TextBuffer::new()))
    })
}

/// A member that has been found. Its name lies elsewhere in memory, perhaps, and is fetched when it is asked for.
#[derive(Clone, Copy, Debug)]
pub enum Found<'a> {
    /// In a packed set.
    Packed(Item<'a>),
    /// In a tree.
    Tree(&'a Member),
}

impl<'a> Found<'a> {
    /// The member's name.
    #[inline]
    pub fn name(self) -> Item<'a> {
        match self {
            Found::Packed(name) => name,
            Found::Tree(member) => Item::Bytes(member.bytes()),
        }
    }

    /// Asks for the memory in which the name lies.
    #[inline]
    pub fn prefetch(self) {
        if let Found::Tree(member) = self {
            member.prefetch();
        }
    }
}

impl Default for Zset {
    fn default() -> Self {
        Zset::new()
    }
}

impl std::fmt::Debug for Tree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.order.iter(0..self.order.len()))
            .finish()
    }
}

impl Zset {
    /// An empty packed set.
    pub fn new() -> Zset {
        Zset {
            form: Form::Packed(Listpack::new()),
        }
    }

    /// An empty set in the form that suits this many members of at most this length. A command that knows what it
    /// is about to add chooses so, as Redis 7.2 does, instead of converting half-way.
    pub fn for_contents(entries: usize, value_bytes: usize, limits: PackLimits) -> Zset {
        let mut set = Zset::new();
        if !limits.admit(entries, value_bytes) {
            set.unpack();
        }
        set
    }

    /// A packed set of a listpack from outside; None if it is not pairs in rising order with numbers for scores.
    pub fn from_listpack(pack: Listpack) -> Option<Zset> {
        let mut entries = pack.iter();
        let mut previous: Option<Pair<'_>> = None;
        while let Some(name) = entries.next() {
            let pair = (name, score_checked(entries.next()?)?);
            let rises = previous.is_none_or(|previous| compare_pairs(&previous, &pair).is_lt());
            if !rises {
                return None;
            }
            previous = Some(pair);
        }
        Some(Zset {
            form: Form::Packed(pack),
        })
    }

    /// The set of these pairs, which strictly rise by score and name, in the form that suits it: results of
    /// ZRANGESTORE, ZUNIONSTORE and their like.
    pub fn of_ascending<'a>(
        pairs: impl Iterator<Item = Pair<'a>> + Clone,
        limits: PackLimits,
    ) -> Zset {
        let (mut entries, mut longest, mut bytes) = (0, 0, 0);
        for (name, _) in pairs.clone() {
            let len = name.text_len();
            entries += 1;
            longest = longest.max(len);
            bytes += len;
        }
        if limits.admit(entries, longest) && Listpack::new().has_room(bytes) {
            let form = Form::Packed(packed::build(pairs, entries, bytes));
            return Zset { form };
        }
        let form = Form::tree_of_ascending(entries, pairs);
        Zset { form }
    }

    /// A second, independent set in the same form.
    pub fn copy(&self) -> Zset {
        match &self.form {
            Form::Packed(pack) => Zset {
                form: Form::Packed(pack.clone()),
            },
            Form::Tree(_) => Zset {
                form: Form::tree_of_ascending(self.len(), self.iter(0..self.len())),
            },
        }
    }

    /// The form, as OBJECT ENCODING names it.
    pub fn encoding_name(&self) -> &'static str {
        match self.form {
            Form::Packed(_) => "listpack",
            Form::Tree(_) => "skiplist",
        }
    }

    /// How many members there are.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Packed(pack) => pack.len() / 2,
            Form::Tree(tree) => tree
                .peek()
                .map_or_else(|it| it.elements, |it| it.order.len()),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The listpack of a packed set.
    pub fn as_listpack(&self) -> Option<&Listpack> {
        match &self.form {
            Form::Packed(pack) => Some(pack),
            Form::Tree(_) => None,
        }
    }

    /// The table of a tree's members by name, unless a removal is unfinished.
    #[inline]
    pub fn as_table(&self) -> Option<&Table<Member>> {
        match &self.form {
            Form::Packed(_) => None,
            Form::Tree(tree) => Some(&tree.peek().ok()?.table),
        }
    }

    /// Adds a member or changes its score (ZADD, ZINCRBY). The score must not be NaN.
    pub fn add(
        &mut self,
        name: &[u8],
        score: f64,
        options: AddOptions,
        limits: PackLimits,
    ) -> Added {
        assert!(!score.is_nan(), "a score is never NaN");
        match &mut self.form {
            Form::Packed(pack) => {
                let needle = Needle::new(name);
                let Some(pos) = pack.find(&needle, pack.first(), 1) else {
                    if options.only_existing {
                        return Added::Refused;
                    }
                    let room =
                        limits.admit(pack.len() / 2 + 1, name.len()) && pack.has_room(name.len());
                    if room {
                        packed::insert(pack, name, score);
                    } else {
                        self.unpack().insert(hash(name), name, score);
                    }
                    return Added::New(score);
                };
                let added = options.judge(score_of(pack.at(pack.after(pos))), score);
                if let Added::Updated { old, new } = added {
                    packed::update(pack, pos, name, old, new);
                }
                added
            }
            Form::Tree(tree) => {
                let tree = &mut **tree;
                let hash = hash(name);
                let Some(member) = tree.table.find(hash, name) else {
                    if options.only_existing {
                        return Added::Refused;
                    }
                    tree.insert(hash, name, score);
                    return Added::New(score);
                };
                let added = options.judge(member.score(), score);
                if let Added::Updated { old, new } = added {
                    if let Some(walk) = &mut tree.walk {
                        walk.before_write(name, Some(old), Some(new));
                    }
                    tree.order.update(member, new);
                }
                added
            }
        }
    }

    /// The score of a member (ZSCORE).
    pub fn score(&self, name: &[u8]) -> Option<f64> {
        match &self.form {
            Form::Packed(pack) => {
                let pos = pack.find(&Needle::new(name), pack.first(), 1)?;
                Some(score_of(pack.at(pack.after(pos))))
            }
            Form::Tree(tree) => Some(tree.table.find(hash(name), name)?.score()),
        }
    }

    /// The rank from the lowest, and the score, of a member (ZRANK).
    pub fn rank(&self, name: &[u8]) -> Option<(usize, f64)> {
        match &self.form {
            Form::Packed(pack) => {
                let (pos, index) = pack.find_indexed(&Needle::new(name), pack.first(), 1)?;
                Some((index / 2, score_of(pack.at(pack.after(pos)))))
            }
            Form::Tree(tree) => {
                let member = tree.table.find(hash(name), name)?;
                Some((tree.order.rank(member), member.score()))
            }
        }
    }

    /// Removes a member and answers the score it had (ZREM).
    pub fn remove(&mut self, name: &[u8]) -> Option<f64> {
        match &mut self.form {
            Form::Packed(pack) => {
                let pos = pack.find(&Needle::new(name), pack.first(), 1)?;
                let score = score_of(pack.at(pack.after(pos)));
                pack.remove_at(pos, 2);
                Some(score)
            }
            Form::Tree(tree) => {
                let member = tree.table.remove(hash(name), name)?;
                if let Some(walk) = &mut tree.walk {
                    walk.before_write(name, Some(member.score()), None);
                }
                tree.order.remove(&member);
                Some(member.score())
            }
        }
    }

    /// The member of a rank from the lowest. Uniform draws (ZRANDMEMBER) are draws of ranks.
    pub fn get(&self, rank: usize) -> Option<Pair<'_>> {
        match &self.form {
            Form::Packed(_) => self.iter(rank..rank.saturating_add(1)).next(),
            Form::Tree(tree) => tree.order.get(rank).map(pair_of),
        }
    }

    /// The members of a range of ranks, in order; `.rev()` gives them from the highest. Ranks past the end are cut.
    pub fn iter(&self, ranks: Range<usize>) -> Iter<'_> {
        match &self.form {
            Form::Packed(pack) => {
                let len = pack.len() / 2;
                let end = ranks.end.min(len);
                let start = ranks.start.min(end);
                let seek = |rank: usize| pack.seek(2 * rank as i64).unwrap_or_else(|| pack.end());
                Iter(IterForm::Packed {
                    pack,
                    front: seek(start),
                    back: seek(end),
                })
            }
            Form::Tree(tree) => Iter(IterForm::Tree(tree.order.iter(ranks))),
        }
    }

    /// The ranks of the members from `min` to `max`; the length is their number (ZCOUNT).
    pub fn ranks_by_score(&self, min: ScoreBound, max: ScoreBound) -> Range<usize> {
        if let Form::Tree(tree) = &self.form {
            return tree.order.ranks_by_score(min, max);
        }
        if (min, max)
            == (
                ScoreBound::Inclusive(f64::NEG_INFINITY),
                ScoreBound::Inclusive(f64::INFINITY),
            )
        {
            return 0..self.len();
        }
        let below_min = |(_, score): &Pair<'_>| match min {
            ScoreBound::Inclusive(min) => *score < min,
            ScoreBound::Exclusive(min) => *score <= min,
        };
        let within_max = |(_, score): &Pair<'_>| match max {
            ScoreBound::Inclusive(max) => *score <= max,
            ScoreBound::Exclusive(max) => *score < max,
        };
        self.ranks_packed(below_min, within_max)
    }

    /// Shows the members with scores from `min` to below `below`, in order, until `visit` breaks off: quicker than their
    /// ranks when most of them are passed over for their score.
    pub fn each_between<'a>(
        &'a self,
        min: f64,
        below: f64,
        mut visit: impl FnMut(f64, Found<'a>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match &self.form {
            Form::Packed(_) => self
                .iter(0..self.len())
                .skip_while(|(_, score)| *score < min)
                .take_while(|(_, score)| *score < below)
                .try_for_each(|(name, score)| visit(score, Found::Packed(name))),
            Form::Tree(tree) => tree.order.each_between(min, below, |score, member| {
                visit(score, Found::Tree(member))
            }),
        }
    }

    /// The ranks of the members whose names lie between the bounds (ZLEXCOUNT); meant for sets of equal scores.
    pub fn ranks_by_lex(&self, min: LexBound<'_>, max: LexBound<'_>) -> Range<usize> {
        if let Form::Tree(tree) = &self.form {
            return tree.order.ranks_by_lex(min, max);
        }
        let below_min = |(name, _): &Pair<'_>| match min {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Inclusive(min) => name.text(&mut itoa::Buffer::new()) < min,
            LexBound::Exclusive(min) => name.text(&mut itoa::Buffer::new()) <= min,
        };
        let within_max = |(name, _): &Pair<'_>| match max {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Inclusive(max) => name.text(&mut itoa::Buffer::new()) <= max,
            LexBound::Exclusive(max) => name.text(&mut itoa::Buffer::new()) < max,
        };
        self.ranks_packed(below_min, within_max)
    }

    /// Removes up to `count` members from `rank` on and shows each before it goes, in order: ZPOPMIN with rank 0,
    /// ZPOPMAX with the last one, ZREMRANGEBY* with the start of their ranks, as often as a bounded step asks for it.
    pub fn take_ranks(&mut self, rank: usize, count: usize, mut show: impl FnMut(Item<'_>, f64)) {
        if let Form::Packed(_) = self.form {
            self.iter(rank..rank.saturating_add(count))
                .for_each(|(name, score)| show(name, score));
        }
        match &mut self.form {
            Form::Packed(pack) => {
                let len = pack.len() / 2;
                if rank < len && count > 0 {
                    pack.remove_range(2 * rank as i64, 2 * count.min(len - rank));
                }
            }
            Form::Tree(tree) => tree.take_ranks(rank, count, show),
        }
    }

    /// Whether the job of [`Zset::remove_deferred`] is unfinished.
    pub fn is_removing(&self) -> bool {
        matches!(&self.form, Form::Tree(tree) if tree.peek().is_err())
    }

    /// Removes a range of ranks, and leaves the work to the returned job. A packed set and one with a walk need no job.
    pub fn remove_deferred(&mut self, ranks: Range<usize>) -> Option<Removal> {
        let (elements, bytes) = (self.len(), self.allocated());
        match &mut self.form {
            Form::Tree(tree) if tree.walk.is_none() => {
                let size = Size { elements, bytes }.without(ranks.len());
                let job = tree.defer(size, move |it| {
                    it.take_ranks(ranks.start, ranks.len(), |_, _| {})
                });
                Some(Removal {
                    job,
                    bytes_before: bytes,
                    bytes_after: size.bytes,
                })
            }
            _ => {
                self.take_ranks(ranks.start, ranks.len(), |_, _| {});
                None
            }
        }
    }

    /// One step of ZSCAN: shows the members at the cursor and answers the next one, 0 at the end. A packed set is
    /// one step.
    pub fn scan(&self, cursor: u64, mut show: impl FnMut(Item<'_>, f64)) -> u64 {
        match &self.form {
            Form::Packed(_) => {
                self.iter(0..usize::MAX)
                    .for_each(|(name, score)| show(name, score));
                0
            }
            Form::Tree(tree) => tree.table.scan(cursor, |member| {
                show(Item::Bytes(member.bytes()), member.score());
            }),
        }
    }

    /// Turns a packed set into a tree if a command brings so many members that they alone would be too much for a
    /// packed one. Whether they are new is not asked, nor how many are there, nor how long they are (ZADD, 7.2).
    pub fn expect_more(&mut self, entries: usize, limits: PackLimits) {
        if let Form::Packed(_) = &self.form
            && entries > limits.entries_max
        {
            self.unpack();
        }
    }

    /// Turns a tree that fits the limits into a packed set: results of ZUNIONSTORE and the like, and sets just
    /// loaded, take the small form if they can.
    pub fn pack_if_small(&mut self, limits: PackLimits) {
        let Form::Tree(tree) = &self.form else { return };
        let order = &tree.order;
        if order.len() > limits.entries_max {
            return;
        }
        let names = || {
            order
                .iter(0..order.len())
                .map(|member| member.bytes().len())
        };
        let longest = names().max().unwrap_or(0);
        let bytes = names().sum();
        if longest > limits.value_bytes_max || !Listpack::new().has_room(bytes) {
            return;
        }
        let pairs = order.iter(0..order.len()).map(pair_of);
        self.form = Form::Packed(packed::build(pairs, order.len(), bytes));
    }

    /// Bytes of heap (MEMORY USAGE). For a tree, the members are exact and the nodes are estimated.
    pub fn allocated(&self) -> usize {
        match &self.form {
            Form::Packed(pack) => pack.allocated(),
            Form::Tree(tree) => match tree.peek() {
                Ok(it) => {
                    size_of::<Tree>()
                        + DeferredBox::<Tree>::OVERHEAD
                        + it.table.heap_bytes()
                        + it.order.heap_bytes()
                }
                Err(size) => size.bytes,
            },
        }
    }

    // The walk.

    /// Fixes a cut: the walk will give the members that are here now with their scores. A packed set has no walk: it is
    /// small enough to be given at once.
    ///
    /// # Panics
    /// If a walk is under way.
    pub fn begin_walk(&mut self) {
        if let Form::Tree(tree) = &mut self.form {
            assert!(tree.walk.is_none(), "one walk at a time");
            tree.walk = Some(Box::new(Walk {
                order: OrderedWalk::new(Direction::Falling),
                kept: Vec::new(),
                kept_bytes: 0,
                left: tree.order.len(),
            }));
        }
    }

    /// Whether a walk is under way.
    pub fn is_walking(&self) -> bool {
        matches!(&self.form, Form::Tree(tree) if tree.peek().is_ok_and(|it| it.walk.is_some()))
    }

    /// Bytes that are kept only because of a walk.
    pub fn walk_kept_bytes(&self) -> usize {
        match &self.form {
            Form::Tree(tree) => tree.walk.as_ref().map_or(0, |walk| walk.kept_bytes),
            Form::Packed(_) => 0,
        }
    }

    /// Gives a walk up.
    pub fn end_walk(&mut self) {
        if let Form::Tree(tree) = &mut self.form {
            tree.walk = None;
        }
    }

    /// Restores members and scores to those of the cut, of which the walk must not have given any yet.
    pub fn rollback(&mut self) {
        let Form::Tree(tree) = &mut self.form else {
            return;
        };
        let Some(walk) = tree.walk.take() else {
            return;
        };
        let Walk { order, kept, .. } = *walk;
        for name in order.into_newer() {
            if let Some(member) = tree.table.remove(hash(&name), &name) {
                tree.order.remove(&member);
            }
        }
        for (name, score) in kept {
            tree.insert(hash(&name), &name, score);
        }
    }

    /// Gives some `budget` pairs of the cut, from the highest down but for those that have changed since. True when all
    /// have been given (or no walk was under way).
    pub fn walk_step(&mut self, budget: usize, mut give: impl FnMut(&[u8], f64)) -> bool {
        let Form::Tree(tree) = &mut self.form else {
            return true;
        };
        let Some(mut walk) = tree.walk.take() else {
            return true;
        };
        let mut given = 0;
        while given < budget
            && let Some((name, score)) = walk.kept.pop()
        {
            walk.kept_bytes -= KEPT_BYTES + name.len();
            give(&name, score);
            given += 1;
            walk.left -= 1;
        }
        if given < budget {
            let left = &mut walk.left;
            walk.order.step(&tree.order, budget - given, |member| {
                give(member.bytes(), member.score());
                *left -= 1;
            });
        }
        if walk.order.is_done() && walk.kept.is_empty() {
            assert_eq!(walk.left, 0, "a walk gives what was there at the cut");
            return true;
        }
        tree.walk = Some(walk);
        false
    }

    /// Frees a large set incrementally: drops up to `budget` members and returns whether any are left. After the first call, table and
    /// order hold different members, so the set may only be drained further or dropped.
    pub fn drain_some(&mut self, budget: usize) -> bool {
        match &mut self.form {
            Form::Packed(pack) => {
                *pack = Listpack::new();
                false
            }
            Form::Tree(tree) => {
                tree.walk = None;
                tree.table.drain_some(budget) | tree.order.drain_some(budget)
            }
        }
    }

    /// Fails an assertion where an invariant is broken. Walks the whole set; for tests.
    pub fn check(&self) {
        match &self.form {
            Form::Packed(pack) => {
                pack.check();
                assert_eq!(pack.len() % 2, 0);
                assert!(
                    Zset::from_listpack(pack.iter().fold(Listpack::new(), |mut copy, item| {
                        copy.push_item(item);
                        copy
                    }))
                    .is_some()
                );
            }
            Form::Tree(tree) => {
                tree.table.check();
                tree.order.check();
                assert_eq!(tree.table.len(), tree.order.len());
                for member in tree.order.iter(0..tree.order.len()) {
                    let named = tree.table.find(hash(member.bytes()), member.bytes());
                    assert!(named.is_some_and(|named| named.is_same(member)));
                }
            }
        }
    }

    fn ranks_packed(
        &self,
        below_min: impl Fn(&Pair<'_>) -> bool,
        within_max: impl Fn(&Pair<'_>) -> bool,
    ) -> Range<usize> {
        let (mut start, mut end) = (0, 0);
        for pair in self.iter(0..usize::MAX) {
            if start == end && below_min(&pair) {
                start += 1;
            } else if !within_max(&pair) {
                break;
            }
            end += 1;
        }
        start..end
    }

    /// Makes the set a tree, whatever it was.
    fn unpack(&mut self) -> &mut Tree {
        if let Form::Packed(_) = self.form {
            self.form = Form::tree_of_ascending(self.len(), self.iter(0..usize::MAX));
        }
        match &mut self.form {
            Form::Tree(tree) => tree,
            Form::Packed(_) => unreachable!("the set was just made a tree"),
        }
    }
}

impl Form {
    /// The tree of `len` pairs that strictly ascend by score and name.
    fn tree_of_ascending<'a>(len: usize, pairs: impl Iterator<Item = Pair<'a>>) -> Form {
        let members =
            pairs.map(|(name, score)| Member::new(score, name.text(&mut TextBuffer::new())));
        let order = Ordered::of_ascending(len, members);
        Form::Tree(DeferredBox::from(Tree {
            table: Table::of_distinct(order.iter(0..len).map(Member::share)),
            order,
            walk: None,
        }))
    }
}

impl Tree {
    /// Adds a member whose name is not in the set. `hash` is the hash of the name.
    fn insert(&mut self, hash: u64, name: &[u8], score: f64) {
        if let Some(walk) = &mut self.walk {
            walk.before_write(name, None, Some(score));
        }
        let member = Member::new(score, name);
        self.order.insert(&member);
        self.table.insert(hash, member);
    }

    /// See [`Zset::take_ranks`].
    fn take_ranks(&mut self, rank: usize, count: usize, mut show: impl FnMut(Item<'_>, f64)) {
        let Tree { table, order, walk } = self;
        order.take_at_rank(rank, count, |member| {
            let name = member.bytes();
            show(Item::Bytes(name), member.score());
            if let Some(walk) = walk {
                walk.before_write(name, Some(member.score()), None);
            }
            let removed = table.remove_by(hash(name), |other| other.is_same(&member));
            assert!(removed.is_some(), "table and order hold the same members");
        });
    }
}

impl AddOptions {
    /// What becomes of a member that has a score already.
    #[inline]
    fn judge(self, old: f64, score: f64) -> Added {
        if self.only_new {
            return Added::Refused;
        }
        let new = if self.increment { old + score } else { score };
        if new.is_nan() {
            return Added::NotANumber;
        }
        if (self.only_less && new >= old) || (self.only_greater && new <= old) {
            return Added::Refused;
        }
        if new == old {
            return Added::Same(old);
        }
        Added::Updated { old, new }
    }
}

/// The members of a range of ranks; made by [`Zset::iter`].
#[derive(Clone, Debug)]
pub struct Iter<'a>(IterForm<'a>);

#[derive(Clone, Debug)]
enum IterForm<'a> {
    Packed {
        pack: &'a Listpack,
        front: Pos,
        back: Pos,
    },
    Tree(ordered::Iter<'a>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = Pair<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Pair<'a>> {
        match &mut self.0 {
            IterForm::Packed { pack, front, back } => {
                if front == back {
                    return None;
                }
                Some((pack.read(front), score_of(pack.read(front))))
            }
            IterForm::Tree(members) => members.next().map(pair_of),
        }
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline(always)]
    fn next_back(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            IterForm::Packed { pack, front, back } => {
                if front == back {
                    return None;
                }
                let at = pack.before(*back)?;
                *back = pack.before(at)?;
                Some((pack.at(*back), score_of(pack.at(at))))
            }
            IterForm::Tree(members) => members.next_back().map(pair_of),
        }
    }
}

#[inline]
fn pair_of(member: &Member) -> Pair<'_> {
    (Item::Bytes(member.bytes()), member.score())
}

#[cfg(test)]
#[path = "zset_tests.rs"]
mod tests;
