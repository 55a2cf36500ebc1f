//! Creates and alters series. Both are propagated with every option, because the defaults may differ on a replica or after a restart.

use std::ops::Range;

use super::request::time;
use super::rules::{add_rule, required};
use slotwise_dispatch::handlers::module_types::find_option;
use slotwise_foundation::base::number::{format_f64, format_i64, parse_f64, parse_i64};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Args, Caller, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_shard::{Class, Shard, Shards};
use slotwise_store::keyspace::{Downcast, series_in_mut};
use slotwise_timeseries::{
    CHUNK_BYTES, DuplicatePolicy, LABELS_MAX, Labels, Options, Series, error_texts,
};

/// The options of a request, on top of the defaults or the current ones.
struct Settings {
    options: Options,
    is_compressed: bool,
    labels: Option<Labels>,
}

pub(super) fn duplicate_policy(name: Option<&[u8]>) -> Result<DuplicatePolicy, ErrorReply> {
    DuplicatePolicy::named(name.ok_or(error_texts::TS_POLICY_MISSING)?)
        .ok_or(error_texts::TS_POLICY)
}

/// Parses labels from `at` on, and returns where they end.
fn parse_labels(args: &Args<'_>, mut at: usize) -> Result<(Labels, usize), ErrorReply> {
    let mut pairs = Vec::new();
    // Some clients send these two options after the labels.
    while at + 1 < args.len() && !matches!(args.get(at), b"IGNORE" | b"ON_DUPLICATE") {
        let (name, value) = (args.get(at), args.get(at + 1));
        if name.is_empty() || value.is_empty() || memchr::memchr3(b'(', b')', b',', value).is_some()
        {
            return Err(error_texts::TS_LABELS);
        }
        if pairs.len() == LABELS_MAX {
            return Err(error_texts::TS_TOO_MANY_LABELS);
        }
        pairs.push((name, value));
        at += 2;
    }
    Ok((pairs.into_iter().collect(), at))
}

/// The options of a request. Some clients send them after LABELS. There they count only in upper case, so that a label such as
/// `retention 30` drops no samples.
pub(super) struct Keywords<'a> {
    args: &'a Args<'a>,
    before_labels: Range<usize>,
    after_labels: Range<usize>,
    /// The request comes from the stream or the AOF of Redis, which finds options among labels in any case.
    ignores_case: bool,
}

impl<'a> Keywords<'a> {
    /// The options from `at` on.
    pub fn new(shard: &Shard, args: &'a Args<'a>, at: usize) -> Self {
        let labels = find_option(args, at, "LABELS").unwrap_or(args.len());
        Keywords {
            args,
            before_labels: at..labels,
            after_labels: labels..args.len(),
            // Version 0.2 propagates TS.ALTER unchanged.
            ignores_case: shard.replaying && !args.is(0, "TS.ALTER"),
        }
    }

    /// Parses an option, given the index of its operand.
    pub fn get<T>(
        &self,
        name: &str,
        parse: impl Fn(usize) -> Result<T, ErrorReply>,
    ) -> Result<Option<T>, ErrorReply> {
        let indexes = self
            .before_labels
            .clone()
            .rev()
            .chain(self.after_labels.clone());
        for at in indexes.filter(|at| self.args.is(*at, name)) {
            let parsed = parse(at + 1);
            if self.ignores_case && parsed.is_ok()
                || self.before_labels.contains(&at)
                || self.args.get(at) == name.as_bytes()
            {
                return parsed.map(Some);
            }
        }
        Ok(None)
    }
}

fn chunk_bytes(operand: Option<&[u8]>) -> Result<u32, ErrorReply> {
    match operand
        .and_then(parse_i64)
        .ok_or(error_texts::TS_CHUNK_SIZE)?
    {
        bytes if CHUNK_BYTES.contains(&bytes) && bytes % 8 == 0 => Ok(bytes as u32),
        _ => Err(error_texts::TS_CHUNK_SIZE_RANGE),
    }
}

fn ignore_limits(args: &Args<'_>, at: usize) -> Result<(i64, f64), ErrorReply> {
    match args
        .opt(at)
        .and_then(parse_i64)
        .zip(args.opt(at + 1).and_then(parse_f64))
    {
        Some(limits @ (0.., 0.0..)) => Ok(limits),
        Some(_) => Err(error_texts::TS_IGNORE_NEGATIVE),
        None => Err(error_texts::TS_IGNORE),
    }
}

fn is_compressed(encoding: Option<&[u8]>) -> Result<bool, ErrorReply> {
    match &encoding.unwrap_or_default().to_ascii_uppercase()[..] {
        b"COMPRESSED" => Ok(true),
        b"UNCOMPRESSED" => Ok(false),
        _ => Err(error_texts::TS_ENCODING),
    }
}

impl Settings {
    fn defaults(config: &Config) -> Settings {
        let options = Options {
            retention: config.ts_retention_ms,
            chunk_bytes: config.ts_chunk_bytes,
            duplicate_policy: Some(config.ts_duplicate_policy),
            ignore: (config.ts_ignore_time_ms, config.ts_ignore_value),
        };
        Settings {
            options,
            is_compressed: config.ts_is_compressed,
            labels: None,
        }
    }

    /// Applies the options from `at` on. Unknown words are skipped, as in Redis.
    fn parse(mut self, shard: &Shard, args: &Args<'_>, at: usize) -> Result<Settings, ErrorReply> {
        let mut keywords = Keywords::new(shard, args, at);
        if !keywords.after_labels.is_empty() {
            let (labels, end) = parse_labels(args, keywords.after_labels.start + 1)?;
            self.labels = Some(labels);
            // Version 0.2 logged TS.ALTER unchanged, and found no options among labels.
            if shard.replays_own_log {
                keywords.after_labels.start = end;
            }
        }
        let old = self.options;
        let retention = |at| args.opt(at).and_then(time).ok_or(error_texts::TS_RETENTION);
        self.options = Options {
            retention: keywords
                .get("RETENTION", retention)?
                .unwrap_or(old.retention),
            chunk_bytes: keywords
                .get("CHUNK_SIZE", |at| chunk_bytes(args.opt(at)))?
                .unwrap_or(old.chunk_bytes),
            duplicate_policy: keywords
                .get("DUPLICATE_POLICY", |at| duplicate_policy(args.opt(at)))?
                .or(old.duplicate_policy),
            ignore: keywords
                .get("IGNORE", |at| ignore_limits(args, at))?
                .unwrap_or(old.ignore),
        };
        self.is_compressed = keywords
            .get("ENCODING", |at| is_compressed(args.opt(at)))?
            .or(keywords.get("COMPRESSED", |_| Ok(true))?)
            .or(keywords.get("UNCOMPRESSED", |_| Ok(false))?)
            .unwrap_or(self.is_compressed);
        Ok(self)
    }

    /// Creates a series under a free key.
    fn store(&self, shard: &mut Shard, caller: &Caller, key: &Key<'_>) {
        let mut series = Series::new(key.bytes, self.options, self.is_compressed);
        series.labels = self.labels.clone().unwrap_or_default();
        shard.put(
            caller,
            key,
            NewValue::Boxed(Box::new(series.into_value())),
            false,
        );
        shard.effects.suppress();
        if shard.effects.wanted() {
            self.record(b"TS.CREATE", shard, caller.db as usize, key);
        }
    }

    fn record(&self, command: &[u8], shard: &mut Shard, db: usize, key: &Key<'_>) {
        let Options {
            retention,
            chunk_bytes,
            duplicate_policy,
            ignore,
        } = self.options;
        let [retention, chunk_bytes, ignore_time] =
            [retention, chunk_bytes.into(), ignore.0].map(format_i64);
        let ignore_value = format_f64(ignore.1);
        let encoding = if self.is_compressed {
            "COMPRESSED"
        } else {
            "UNCOMPRESSED"
        };
        let mut parts: Vec<&[u8]> = vec![command, key.bytes, b"RETENTION", &retention];
        parts.extend([
            b"ENCODING",
            encoding.as_bytes(),
            b"CHUNK_SIZE",
            &chunk_bytes,
        ]);
        if let Some(policy) = duplicate_policy {
            parts.extend([b"DUPLICATE_POLICY", policy.name().as_bytes()]);
        }
        parts.extend([b"IGNORE", ignore_time.as_bytes(), &ignore_value]);
        if let Some(labels) = &self.labels {
            parts.push(b"LABELS");
            parts.extend(labels.iter().flat_map(<[_; 2]>::from));
        }
        shard.effects.record(db, &parts);
    }
}

pub(super) fn create(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (settings, key) = (
        Settings::defaults(&shard.config).parse(shard, args, 2)?,
        args.key(1),
    );
    if shard.peek(args.db(), &key).is_some() {
        return Err(error_texts::TS_KEY_EXISTS);
    }
    settings.store(shard, &args.caller, &key);
    shard.changed(args.db(), &key, Class::Module, "ts.create");
    reply.ok();
    Ok(())
}

/// Creates the missing series of TS.ADD or TS.INCRBY, whose options start at `at`, with the rules of `ts-compaction-policy`.
#[cold]
pub(super) fn create_implicitly(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    at: usize,
) -> Result<(), ErrorReply> {
    let (config, source) = (shards.any().config.clone(), args.key(1));
    let settings = Settings::defaults(&config).parse(shards.any(), args, at)?;
    settings.store(shards.of(&source), &args.caller, &source);
    for rule in &config.ts_compaction_policy {
        let name = rule.destination_of(source.bytes);
        let key = Key::new(&name);
        let Some(shard) = shards
            .get(&key)
            .filter(|_| !config.cluster_enabled || key.slot == source.slot)
        else {
            continue;
        };
        if shard.peek(args.db(), &key).is_some() {
            continue;
        }
        let (aggregator, duration) = (
            rule.aggregator.name().to_ascii_uppercase(),
            format_i64(rule.buckets.duration),
        );
        let added: [(&[u8], &[u8]); 2] = [
            (b"aggregation", aggregator.as_bytes()),
            (b"time_bucket", &duration),
        ];
        let inherited = settings
            .labels
            .iter()
            .flat_map(Labels::iter)
            .take(LABELS_MAX - 2);
        let mut compacted = Settings::defaults(&config);
        (compacted.options.retention, compacted.labels) =
            (rule.retention, Some(inherited.chain(added).collect()));
        compacted.store(shard, &args.caller, &key);
        add_rule(
            shards,
            &args.caller,
            [&source, &key],
            rule.aggregator,
            rule.buckets,
        );
    }
    Ok(())
}

pub(super) fn alter(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let options = required(shard.peek(args.db(), &key))?.options;
    let settings = Settings {
        options,
        ..Settings::defaults(&shard.config)
    }
    .parse(shard, args, 2)?;
    let series = shard.write(&args.caller, &key).and_then(series_in_mut);
    series.expect("it has just been found").options = settings.options;
    if let Some(labels) = &settings.labels {
        shard.keyspace.relabel(args.db(), &key, labels);
    }
    settings.record(b"TS.ALTER", shard, args.db(), &key);
    shard.changed(args.db(), &key, Class::Module, "ts.alter");
    reply.ok();
    Ok(())
}
