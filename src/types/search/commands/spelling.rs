//! FT.SPELLCHECK and its dictionaries.
//!
//! The shards first report which terms they have, and then the words near the terms that none has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::define::edit_dictionaries;
use super::matching::{MatchOptions, STEP_NS, open, refresh};
use super::pipeline::repeat;
use super::suggestions::limited;
use super::{GROWS, INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Part, Phase, Slice, Task};
use slotwise_dispatch::spec::{Argument, Arity, Behavior, Command, Flags, Run};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::Definition;
use slotwise_search::{
    FieldMask, Query, VisibleCount, edit_distance, error_texts, fold, fold_word,
};
use slotwise_shard::{Shard, Shards};

const TERMS_MAX: usize = 256;
const DICTIONARIES_MAX: usize = 64;
const CORRECTIONS_MAX: usize = 100_000;
const DISTANCE_MAX: usize = 4;

const DICT: Argument = Argument::string("dict");
const DICT_AND_TERMS: &[Argument] = &[DICT, Argument::string("term").multiple()];

pub(super) const DICTADD: Command = Command {
    behavior: Behavior::PrecedesImportedKeys,
    ..command(
        "FT.DICTADD",
        Arity::AtLeast(3),
        GROWS,
        Run::whole(dictadd),
        docs(
            "1.4.0",
            "O(log N) per term",
            "Adds terms to a spelling dictionary.",
            DICT_AND_TERMS,
        ),
    )
};

pub(super) const DICTDEL: Command = command(
    "FT.DICTDEL",
    Arity::AtLeast(3),
    Flags::WRITE,
    Run::whole(dictdel),
    docs(
        "1.4.0",
        "O(log N) per term",
        "Removes terms from a spelling dictionary.",
        DICT_AND_TERMS,
    ),
);

pub(super) const DICTDUMP: Command = command(
    "FT.DICTDUMP",
    Arity::Exactly(2),
    Flags::READONLY,
    Run::Query(dictdump),
    docs(
        "1.4.0",
        "O(N log N)",
        "Returns the terms of a spelling dictionary.",
        &[DICT],
    ),
);

pub(super) const SPELLCHECK: Command = command(
    "FT.SPELLCHECK",
    Arity::AtLeast(3),
    Flags::READONLY,
    Run::Query(spellcheck),
    docs(
        "1.4.0",
        "O(N) per misspelled term, for N known words",
        "Suggests corrections for the terms of a query.",
        &[
            INDEX,
            Argument::string("query"),
            Argument::integer("distance").token("DISTANCE").optional(),
            Argument::block(
                "terms",
                &[
                    Argument::one_of(
                        "use",
                        &[
                            Argument::word("include", "INCLUDE"),
                            Argument::word("exclude", "EXCLUDE"),
                        ],
                    ),
                    DICT,
                ],
            )
            .token("TERMS")
            .optional()
            .multiple()
            .multiple_token(),
            Argument::integer("dialect").token("DIALECT").optional(),
        ],
    ),
);

type Dictionary = Arc<BTreeSet<Box<[u8]>>>;

fn dictadd(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    args.iter_from(2)
        .try_for_each(|term| limited(term).map(drop))?;
    reply.count(edit_dictionaries(shards, args, |all| {
        let terms = Arc::make_mut(all.entry(args.get(1).into()).or_default());
        args.iter_from(2)
            .filter(|term| terms.insert((*term).into()))
            .count()
    }));
    Ok(())
}

fn dictdel(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    reply.count(edit_dictionaries(shards, args, |all| {
        let Some(terms) = all.get_mut(args.get(1)).map(Arc::make_mut) else {
            return 0;
        };
        let removed = args.iter_from(2).filter(|term| terms.remove(*term)).count();
        if terms.is_empty() {
            all.remove(args.get(1));
        }
        removed
    }));
    Ok(())
}

/// An iterator that owns its dictionary, and so can outlive a slice.
fn words(dictionary: Dictionary) -> impl Iterator<Item = Box<[u8]>> + Send {
    std::iter::successors(dictionary.first().cloned(), move |last| {
        dictionary
            .range::<[u8], _>((Bound::Excluded(&**last), Bound::Unbounded))
            .next()
            .cloned()
    })
}

fn dictdump(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let dictionary = origin
        .shard
        .dictionaries()
        .get(args.get(1))
        .cloned()
        .unwrap_or_default();
    reply.set(dictionary.len());
    let mut words = words(dictionary);
    let step = move |reply: &mut Reply<'_>| {
        Ok(words
            .next()
            .inspect(|word| reply.bulk(word))
            .is_none()
            .then_some(()))
    };
    Ok(Phase::resume(|slice, reply| {
        repeat(step, Box::new(|(), _, _| Ok(Phase::DONE)), slice, reply)
    }))
}

/// A request of FT.SPELLCHECK.
#[derive(Clone)]
struct Check {
    definition: Arc<Definition>,
    /// Each with the fields in which it is searched.
    terms: Vec<(Vec<u8>, FieldMask)>,
    distance: usize,
    included: Vec<Dictionary>,
}

impl Check {
    fn parse(origin: &mut Origin<'_>, args: &Args<'_>) -> Result<Check, ErrorReply> {
        let definition = open(origin, args, args.get(1))?;
        let (mut words, mut options) = (Arguments::new(args, 3), MatchOptions::new(origin, args));
        let (mut distance, mut included, mut excluded) = (1, Vec::new(), Vec::<Dictionary>::new());
        while !words.is_empty() {
            if words.accept("DISTANCE") {
                distance = words
                    .integer(1..=DISTANCE_MAX)
                    .map_err(|_| error_texts::SPELLCHECK_DISTANCE)?;
            } else if words.accept("TERMS") {
                let list = match words.keyword().as_deref() {
                    Some(b"INCLUDE") => &mut included,
                    Some(b"EXCLUDE") => &mut excluded,
                    _ => return Err(error_texts::SPELLCHECK_TERMS),
                };
                let name = words.value()?;
                list.push(
                    origin
                        .shard
                        .dictionaries()
                        .get(name)
                        .ok_or_else(|| error_texts::dictionary_unknown(name))?
                        .clone(),
                );
                at_most(
                    included.len() + excluded.len(),
                    DICTIONARIES_MAX,
                    "dictionaries",
                )?;
            } else if !options.parse_one(args, &mut words.at)? {
                words.end()?;
            }
        }
        let mut terms = Query::parse(&definition.schema, args.get(2), &options.query)?.terms();
        at_most(terms.len(), TERMS_MAX, "terms")?;
        terms
            .iter()
            .try_for_each(|(term, _)| limited(term).map(drop))?;
        let lower_case = fold(args.get(2));
        let folded = fold_word(args.get(2), &definition.schema);
        let mut seen = BTreeSet::new();
        terms.retain(|(term, _)| {
            // A dictionary may have a Chinese word as the query spells it, and not as the index does.
            let spelled = memchr::memmem::find(&folded, term)
                .map_or(&term[..], |at| &lower_case[at..at + term.len()]);
            let is_in = |words: &Dictionary| words.contains(&term[..]) || words.contains(spelled);
            seen.insert(term.clone()) && !excluded.iter().any(is_in)
        });
        definition.usage.add_dialect(options.query.dialect);
        Ok(Check {
            definition,
            terms,
            distance,
            included,
        })
    }
}

fn at_most(count: usize, limit: usize, what: &str) -> Result<(), ErrorReply> {
    (count <= limit)
        .then_some(())
        .ok_or_else(|| error_texts::aggregate_limit(what, limit))
}

/// The terms of a query that occur in the documents of one shard.
struct KnownTerms {
    /// The number of the shard's documents.
    documents: usize,
    terms: BTreeSet<Vec<u8>>,
}

wire_struct!(KnownTerms { documents, terms });

impl Part for KnownTerms {
    fn summary(parts: &[&Self]) -> Option<Self> {
        let terms = parts.iter().flat_map(|part| &part.terms).cloned().collect();
        Some(KnownTerms {
            documents: 0,
            terms,
        })
    }
}

fn spellcheck(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let mut check = Check::parse(origin, args)?;
    let (definition, terms) = (check.definition.clone(), check.terms.clone());
    let (mut known, mut next, mut count) =
        (BTreeSet::<Vec<u8>>::new(), 0usize, VisibleCount::default());
    let find_known = move |shard: &mut Shard, slice: &Slice| {
        if !refresh(shard, &definition, slice)? {
            return Ok(None);
        }
        let (local, documents) = shard.local_index(&definition)?;
        let index = &local.index;
        while let Some((term, fields)) = terms.get(next) {
            if let Some(found) =
                count.step(index, None, term, *fields, &documents, &mut { STEP_NS })
            {
                known.extend((found > 0).then(|| term.clone()));
                next += 1;
            }
            if slice.is_over() {
                return Ok(None);
            }
        }
        Ok(Some(KnownTerms {
            documents: index.len() - documents.hidden_totals().0 as usize,
            terms: std::mem::take(&mut known),
        }))
    };
    Ok(Phase::scatter(
        move || find_known.clone(),
        move |parts, _, _| {
            check
                .terms
                .retain(|(term, _)| !parts.iter().any(|part| part.terms.contains(term)));
            Ok(correct(
                check,
                parts.iter().map(|part| part.documents).sum(),
            ))
        },
    ))
}

/// The number of a term, a word near it, and the documents that have the word.
type Correction = (usize, Box<[u8]>, u64);

/// Finds the corrections of one shard.
#[derive(Clone)]
struct Correcting {
    check: Check,
    term: usize,
    cursor: Vec<u8>,
    found: Vec<Correction>,
    /// How many of these have counts without hidden documents and other fields, and the progress of the next.
    recounted: (usize, VisibleCount),
}

impl Task for Correcting {
    type Output = Vec<Correction>;

    fn run(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Self::Output>, ErrorReply> {
        let (local, source) = shard.local_index(&self.check.definition)?;
        let index = &local.index;
        loop {
            let (done, count) = &mut self.recounted;
            while let Some((term, word, documents)) = self.found.get_mut(*done) {
                let fields = self.check.terms[*term].1;
                if let Some(visible) =
                    count.step(index, None, word, fields, &source, &mut { STEP_NS })
                {
                    (*documents, *done) = (visible, *done + 1);
                }
                if slice.is_over() {
                    return Ok(None);
                }
            }
            let Some((term, _)) = self.check.terms.get(self.term) else {
                break;
            };
            let mut keep =
                |word: &[u8], documents| self.found.push((self.term, word.into(), documents));
            if index.similar_terms(
                term,
                self.check.distance,
                &mut self.cursor,
                STEP_NS,
                &mut keep,
            ) {
                self.term += 1;
                self.cursor.clear();
            }
            at_most(self.found.len(), CORRECTIONS_MAX, "corrections")?;
            if slice.is_over() {
                return Ok(None);
            }
        }
        self.found.retain(|(_, _, documents)| *documents > 0);
        Ok(Some(std::mem::take(&mut self.found)))
    }
}

fn correct(check: Check, documents: usize) -> Phase {
    let task = Correcting {
        check: check.clone(),
        term: 0,
        cursor: Vec::new(),
        found: Vec::new(),
        recounted: Default::default(),
    };
    let Check {
        definition,
        terms,
        distance,
        included,
    } = check;
    Phase::scatter(
        move || task.clone(),
        move |parts, slice, reply| {
            let from_dictionaries =
                terms
                    .clone()
                    .into_iter()
                    .enumerate()
                    .flat_map(move |(number, (term, _))| {
                        let words = included.clone().into_iter().flat_map(words);
                        let schema = definition.schema.clone();
                        words.map(move |word| {
                            edit_distance(&term, &fold_word(&word, &schema), distance)
                                .map(|_| (number, word, 0))
                        })
                    });
            if reply.is_resp3() {
                reply.map(1);
                reply.simple("results");
                reply.map(terms.len());
            } else {
                reply.array(terms.len());
            }
            let mut report = Report {
                candidates: Box::new(
                    parts
                        .into_iter()
                        .flatten()
                        .map(Some)
                        .chain(from_dictionaries),
                ),
                totals: BTreeMap::new(),
                ranked: terms
                    .into_iter()
                    .map(|(term, _)| (Some(term), BTreeSet::new()))
                    .collect(),
                written: 0,
                documents,
            };
            repeat(
                move |reply| report.step(reply),
                Box::new(|(), _, _| Ok(Phase::DONE)),
                slice,
                reply,
            )
        },
    )
}

/// Adds up, ranks and writes the corrections, one at a time.
struct Report {
    /// `None` for a word of a dictionary that is too far away.
    candidates: Box<dyn Iterator<Item = Option<Correction>> + Send>,
    totals: BTreeMap<(usize, Box<[u8]>), u64>,
    /// Each term until it has been written, and its corrections.
    ranked: Vec<(Option<Vec<u8>>, BTreeSet<(Reverse<u64>, Box<[u8]>)>)>,
    written: usize,
    documents: usize,
}

impl Report {
    fn step(&mut self, reply: &mut Reply<'_>) -> Result<Option<()>, ErrorReply> {
        if let Some(candidate) = self.candidates.next() {
            if let Some((term, word, documents)) = candidate {
                *self.totals.entry((term, word)).or_default() += documents;
            }
            at_most(self.totals.len(), CORRECTIONS_MAX, "corrections")?;
        } else if let Some(((term, word), documents)) = self.totals.pop_first() {
            let (_, corrections) = self.ranked.get_mut(term).ok_or(ErrorReply::NODE_MESSAGE)?;
            corrections.insert((Reverse(documents), word));
        } else if self.written < self.ranked.len() {
            self.write_next(reply);
        }
        Ok((self.written == self.ranked.len()).then_some(()))
    }

    fn write_next(&mut self, reply: &mut Reply<'_>) {
        let (term, corrections) = &mut self.ranked[self.written];
        if let Some(term) = term.take() {
            if !reply.is_resp3() {
                reply.array(3);
                reply.bulk(b"TERM");
            }
            reply.bulk(&term);
            reply.array(corrections.len());
        }
        let Some((Reverse(documents), word)) = corrections.pop_first() else {
            self.written += 1;
            return;
        };
        let score = documents as f64 / self.documents.max(1) as f64;
        reply.map(1);
        if reply.is_resp3() {
            reply.bulk(&word);
            reply.double(score);
        } else {
            reply.double(score);
            reply.bulk(&word);
        }
    }
}
