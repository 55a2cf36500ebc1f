//! The RDB encoding of a time series: `TSDB-TYPE`. Fields are integers, doubles (d) or strings (s).
//!
//! ```text
//!   series = key(s) retention chunk-size encoding last-time last-value(d) samples duplicate-policy
//!            (0 | 1 source(s)) ignore-time ignore-value(d) n (name(s) value(s))* n rule* n chunk*
//!   rule   = destination(s) duration alignment aggregator open-bucket has-input state
//!   chunk  = first-time samples size data(s)                                              uncompressed
//!          | size samples bits first-value first-time last-time interval last-value leading trailing data(s)
//! ```
//!
//! Version 8 lacks NaN and `has-input`. It is written whenever it suffices, so that Redis 7.4 to 8.4 can read the series.
//! Earlier versions are only read. The `_SINCE` constants say what they lack.

use crate::{
    Aggregator, Buckets, CHUNK_BYTES, Chunk, DuplicatePolicy, LABELS_MAX, Link, OpenBucket,
    Options, RULES_MAX, Rule, Sample, Series, Summary,
};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::BATCH_BYTES;
use slotwise_foundation::codec::module::{ModuleCodec, ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

const ENCODING_SINCE: u16 = 1;
/// Before this version, samples are stored one by one, and the chunk size counts samples.
const CHUNKS_SINCE: u16 = 2;
const POLICY_SINCE: u16 = 3;
const OVERFLOW_SINCE: u16 = 4;
/// Before this version, the state of MIN, MAX and RANGE also ends with a string.
const ALIGNMENT_SINCE: u16 = 6;
const IGNORE_SINCE: u16 = 8;
/// The versions in which the state of SUM, COUNT and LAST has the flag that FIRST still has.
const WITH_RESET_FLAG: std::ops::Range<u16> = 3..7;
const VERSION_PLAIN: u16 = 8;
const VERSION_NAN: u16 = 9;
const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;
const NO_BUCKET: u64 = u64::MAX;
/// Late samples can make Redis's chunks somewhat larger than the configured size.
const STORED_CHUNK_BYTES_MAX: usize = 4 << 20;
/// A closed chunk is padded by at most this much, which is more than a full one leaves unused.
const PADDING_BYTES: usize = 32;

fn write_integers(writer: &mut ModuleWriter<'_>, integers: &[i64]) {
    integers.iter().for_each(|it| writer.unsigned(*it as u64));
}

fn write_rule(writer: &mut ModuleWriter<'_>, rule: &Rule, version: u16) {
    let (aggregator, buckets, open) =
        (rule.aggregator, rule.buckets, rule.open.unwrap_or_default());
    let (summary, start) = (open.summary, open.start.max(0));
    let has_input = summary.has_input(aggregator);
    writer.string(rule.destination.target());
    write_integers(
        writer,
        &[buckets.duration, buckets.alignment, aggregator as i64],
    );
    writer.unsigned(rule.open.map_or(NO_BUCKET, |_| start as u64));
    if version >= VERSION_NAN {
        writer.unsigned(has_input.into());
    }
    match aggregator {
        Aggregator::Min | Aggregator::Max | Aggregator::Range => {
            writer.double(if has_input { summary.max } else { f64::MIN });
            writer.double(if has_input { summary.min } else { f64::MAX });
        }
        Aggregator::Sum | Aggregator::Count | Aggregator::CountNan | Aggregator::CountAll => {
            writer.double(summary.value(aggregator))
        }
        Aggregator::Last => writer.double(summary.last.value),
        Aggregator::First => {
            writer.double(summary.first.value);
            writer.unsigned((!has_input).into());
        }
        Aggregator::Avg => {
            let has_overflowed = !summary.sum.is_finite();
            writer.double(if has_overflowed {
                summary.mean
            } else {
                summary.sum
            });
            writer.double(summary.count);
            writer.unsigned(has_overflowed.into());
        }
        Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
            writer.double(summary.sum);
            writer.double(summary.squares);
            writer.unsigned(summary.count as u64);
        }
        Aggregator::Twa => {
            let previous = open.before.unwrap_or(summary.last);
            let is_first = open.before.is_none() && (!has_input || summary.first.time > start);
            writer.double(summary.area);
            writer.unsigned(previous.time as u64);
            writer.double(previous.value);
            write_integers(
                writer,
                &[
                    start,
                    buckets.end(open.start),
                    summary.first.time,
                    summary.last.time,
                ],
            );
            write_integers(writer, &[is_first.into(), summary.count as i64, 0]);
        }
    }
}

/// Writes a chunk with at least `size` bytes of data, and returns their number.
fn write_chunk(writer: &mut ModuleWriter<'_>, chunk: &Chunk, size: usize) -> usize {
    let mut data: Vec<u8> = chunk
        .words()
        .iter()
        .flat_map(|it| it.to_le_bytes())
        .collect();
    data.resize(size.max(data.len()), 0);
    let (first, state) = (chunk.first(), chunk.state());
    let (size, count) = (data.len() as i64, chunk.count_samples() as i64);
    if chunk.is_compressed() {
        write_integers(writer, &[size, count, state.bits.into()]);
        writer.unsigned(first.value.to_bits());
        write_integers(writer, &[first.time, state.last.time, state.interval]);
        writer.unsigned(state.last.value.to_bits());
        write_integers(writer, &[state.window.0.into(), state.window.1.into()]);
    } else {
        write_integers(writer, &[first.time, count, size]);
    }
    writer.string(&data);
    data.len()
}

fn at_most(input: &mut ModuleInput<'_, '_>, max: usize) -> Result<usize, Halt> {
    let number = usize::try_from(input.unsigned()?)
        .ok()
        .filter(|it| *it <= max);
    number.ok_or_else(|| input.invalid("an integer is out of range"))
}

fn read_time(input: &mut ModuleInput<'_, '_>) -> Result<i64, Halt> {
    Ok(at_most(input, i64::MAX as usize)? as i64)
}

/// Skips integers that follow from other fields.
fn skip(input: &mut ModuleInput<'_, '_>, count: usize) -> Result<(), Halt> {
    (0..count).try_for_each(|_| input.unsigned().map(drop))
}

/// Reads the state of an aggregator. `open` comes with a count of one if it has input.
fn read_state(
    input: &mut ModuleInput<'_, '_>,
    aggregator: Aggregator,
    open: &mut OpenBucket,
    version: u16,
) -> Result<(), Halt> {
    let (summary, first) = (&mut open.summary, input.double()?);
    match aggregator {
        Aggregator::Min | Aggregator::Max | Aggregator::Range => {
            (summary.max, summary.min) = (first, input.double()?);
            if version < ALIGNMENT_SINCE {
                input.string()?;
            }
        }
        Aggregator::Sum => summary.sum = first,
        Aggregator::Count | Aggregator::CountAll => summary.count = first,
        Aggregator::CountNan => summary.nans = first,
        Aggregator::Last => summary.last.value = first,
        Aggregator::First => {
            let is_reset = input.unsigned_if(version >= WITH_RESET_FLAG.start)?;
            (summary.first.value, summary.count) = (first, f64::from(is_reset.unwrap_or(0) == 0))
        }
        Aggregator::Avg => {
            (summary.mean, summary.count) = (first, input.double()?);
            summary.sum = if input.unsigned_if(version >= OVERFLOW_SINCE)?.unwrap_or(0) == 0 {
                first
            } else {
                f64::INFINITY
            };
        }
        Aggregator::StdP | Aggregator::StdS | Aggregator::VarP | Aggregator::VarS => {
            (summary.sum, summary.squares, summary.count) =
                (first, input.double()?, input.unsigned()? as f64);
        }
        Aggregator::Twa => {
            // The times are arbitrary before the first sample.
            let any_time =
                |input: &mut ModuleInput<'_, '_>| input.unsigned().map(|it| (it as i64).max(0));
            (summary.area, summary.last) = (
                first,
                Sample {
                    time: any_time(input)?,
                    value: input.double()?,
                },
            );
            skip(input, 2)?;
            summary.first.time = any_time(input)?;
            skip(input, 1)?;
            let is_first = input.unsigned()? != 0;
            summary.count = input.unsigned()? as f64;
            skip(input, 1)?;
            open.before = (summary.count == 0.0 && !is_first).then_some(summary.last);
        }
    }
    if let Aggregator::Sum | Aggregator::Count | Aggregator::Last = aggregator {
        input.unsigned_if(WITH_RESET_FLAG.contains(&version))?;
    }
    Ok(())
}

fn read_rule(input: &mut ModuleInput<'_, '_>, owner: &[u8], version: u16) -> Result<Rule, Halt> {
    let destination = Link::new(owner, &input.string()?);
    let buckets = Buckets {
        duration: read_time(input)?,
        alignment: match version {
            ALIGNMENT_SINCE.. => read_time(input)?,
            _ => 0,
        },
    };
    let aggregator = Aggregator::ALL.get(input.unsigned()?.wrapping_sub(1) as usize);
    let Some(&(aggregator, _)) = aggregator.filter(|_| buckets.duration > 0) else {
        return Err(input.invalid("an invalid compaction rule"));
    };
    let start = i64::try_from(input.unsigned()?).ok();
    let has_input = version < VERSION_NAN || input.unsigned()? != 0;
    let summary = Summary {
        count: has_input.into(),
        ..Summary::default()
    };
    let mut open = OpenBucket {
        start: buckets.start(start.unwrap_or(0)),
        summary,
        before: None,
    };
    read_state(input, aggregator, &mut open, version)?;
    Ok(Rule::new(
        destination,
        aggregator,
        buckets,
        start.map(|_| open),
    ))
}

/// Reads a chunk, and whether it has a NaN. The encoder's state is derived from the samples instead of being trusted.
fn read_chunk(input: &mut ModuleInput<'_, '_>, is_compressed: bool) -> Result<(Chunk, bool), Halt> {
    skip(input, 1)?;
    let count = at_most(input, STORED_CHUNK_BYTES_MAX * 4)? as u32;
    let chunk = if is_compressed {
        let bits = at_most(input, STORED_CHUNK_BYTES_MAX * 8)? as u32;
        let first = Sample {
            value: f64::from_bits(input.unsigned()?),
            time: input.unsigned()? as i64,
        };
        let last_time = input.unsigned()? as i64;
        skip(input, 4)?;
        let chunk = Chunk::from_compressed(&input.string()?, count, bits, first);
        chunk.filter(|(chunk, _)| chunk.last().is_none_or(|last| last.time == last_time))
    } else {
        let size = at_most(input, STORED_CHUNK_BYTES_MAX)?;
        input
            .string()?
            .get(..size)
            .and_then(|data| Chunk::from_uncompressed(data, count))
    };
    chunk.ok_or_else(|| input.invalid("a corrupt chunk"))
}

impl ModuleCodec for Series {
    const TYPE: ModuleType = ModuleType::new(Module::TimeSeries, "TSDB-TYPE", 0..=VERSION_NAN);

    /// The next chunk.
    type Cursor = usize;
    /// The series so far, the number of chunks or single samples that are left, and the encoding version.
    type Reader = (Option<Series>, u64, u16);

    fn version(&self) -> u16 {
        if self.uses_nan() {
            VERSION_NAN
        } else {
            VERSION_PLAIN
        }
    }

    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<usize> {
        let (options, samples) = (self.options, self.samples());
        let last = samples.last().unwrap_or_default();
        writer.string(self.name());
        write_integers(writer, &[options.retention, options.chunk_bytes.into()]);
        writer.unsigned(if samples.is_compressed() {
            COMPRESSED
        } else {
            UNCOMPRESSED
        });
        writer.unsigned(last.time as u64);
        writer.double(last.value);
        writer.unsigned(samples.count() as u64);
        writer.unsigned(options.duplicate_policy.map_or(0, |it| it as u64));
        writer.unsigned(self.source().is_some().into());
        if let Some(source) = self.source() {
            writer.string(source.target());
        }
        writer.unsigned(options.ignore.0 as u64);
        writer.double(options.ignore.1);
        writer.unsigned(self.labels.iter().count() as u64);
        for (name, value) in self.labels.iter() {
            writer.string(name);
            writer.string(value);
        }
        writer.unsigned(self.rules().len() as u64);
        let version = self.version();
        self.rules()
            .iter()
            .for_each(|rule| write_rule(writer, rule, version));
        writer.unsigned(samples.count_chunks() as u64);
        Some(0)
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, next: &mut usize) -> bool {
        let (count, mut written) = (self.samples().count_chunks(), 0);
        while *next < count && written < BATCH_BYTES {
            let (chunk, mut size) = (
                self.samples().chunk(*next),
                self.options.chunk_bytes as usize,
            );
            *next += 1;
            // Redis appends to the newest chunk in place, so that one gets its whole size.
            if *next < count {
                size = size.min(size_of_val(chunk.words()) + PADDING_BYTES);
            }
            written += write_chunk(writer, chunk, size);
        }
        *next == count
    }

    fn write_walked(&mut self, writer: &mut ModuleWriter<'_>, _: usize) -> bool {
        let (preserved, next) = self.walk_mut().expect("a walk is running");
        preserved.write_batch(writer, next)
    }

    fn begin_read(version: u16, input: &mut ModuleInput<'_, '_>) -> Result<Self::Reader, Halt> {
        let (name, retention) = (input.string()?, read_time(input)?);
        let has_chunks = version >= CHUNKS_SINCE;
        let size = read_time(input)?.saturating_mul(if has_chunks {
            1
        } else {
            size_of::<Sample>() as i64
        });
        // Old versions of Redis accepted any size.
        let chunk_bytes = size.clamp(*CHUNK_BYTES.start(), *CHUNK_BYTES.end()) as u32 / 8 * 8;
        let is_compressed = version >= ENCODING_SINCE && input.unsigned()? & UNCOMPRESSED == 0;
        if has_chunks {
            let _last_sample_and_count = (input.unsigned()?, input.double()?, input.unsigned()?);
        }
        let duplicate_policy = match version {
            POLICY_SINCE.. => at_most(input, DuplicatePolicy::ALL.len())?
                .checked_sub(1)
                .map(|it| DuplicatePolicy::ALL[it].0),
            _ => None,
        };
        let source = (has_chunks && input.unsigned()? != 0)
            .then(|| input.string())
            .transpose()?;
        let ignore = match version {
            IGNORE_SINCE.. => (read_time(input)?, input.double()?),
            _ => (0, 0.0),
        };
        let mut series = Series::new(
            &name,
            Options {
                retention,
                chunk_bytes,
                duplicate_policy,
                ignore,
            },
            is_compressed,
        );
        let labels =
            (0..at_most(input, LABELS_MAX)?).map(|_| Ok((input.string()?, input.string()?)));
        let labels = labels.collect::<Result<Vec<_>, Halt>>()?;
        series.labels = labels
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        let rules = (0..at_most(input, RULES_MAX)?).map(|_| read_rule(input, &name, version));
        series.set_links(
            source.map(|it| Link::new(&name, &it)),
            rules.collect::<Result<_, _>>()?,
        );
        if !has_chunks && series.is_linked() {
            // Such a destination does not name its source, so the rule would end.
            return Err(input.invalid("a compaction rule of RedisTimeSeries 1.2 or older"));
        }
        Ok((Some(series), input.unsigned()?, version))
    }

    fn read_element(
        (series, left, version): &mut Self::Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Self>, Halt> {
        let Some(partial) = series.as_mut().filter(|_| *left > 0) else {
            return Ok(series.take());
        };
        let is_ordered = if *version >= CHUNKS_SINCE {
            let (chunk, has_nan) = read_chunk(input, partial.samples().is_compressed())?;
            partial.push_chunk(chunk, has_nan)
        } else {
            let sample = Sample {
                time: read_time(input)?,
                value: input.double()?,
            };
            partial
                .samples()
                .last()
                .is_none_or(|last| last.time <= sample.time)
                && partial.add(sample, DuplicatePolicy::Last).is_ok()
        };
        if !is_ordered {
            return Err(input.invalid("chunks are out of order"));
        }
        *left -= 1;
        Ok(None)
    }
}
