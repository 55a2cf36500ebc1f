//! The library `cjson`: Lua values as JSON and back, as Mark Pulford's library defines it, its settings included.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use slotwise_foundation::base::printf::append_general;

use super::frame::{Frame, Native, Slot};
use super::json_read::Parser;

/// Most tables within one another, whatever the settings allow: the thread's own stack is bounded.
pub(super) const DEPTH_LIMIT: usize = 1000;

/// Registry key of the read-only metatable that marks decoded arrays (`decode_array_with_array_mt`).
pub(super) const ARRAY_METATABLE: &str = "cjson.array";

/// What scripts can set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Settings {
    sparse_convert: bool,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_max_depth: i64,
    pub decode_max_depth: i64,
    encode_invalid: u8,
    pub decode_invalid: bool,
    pub mark_arrays: bool,
    keep_buffer: bool,
    precision: i64,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_max_depth: 1000,
            decode_max_depth: 1000,
            encode_invalid: 0,
            decode_invalid: true,
            mark_arrays: false,
            keep_buffer: true,
            precision: 14,
        }
    }
}

thread_local! {
    /// The running script's copy of the [`SharedSettings`].
    static RUNNING: Cell<Settings> = Cell::default();
}

/// The settings of the global `cjson`, for all cores. A script works on a copy, and publishes its changes when it ends, so that
/// scripts that run in parallel do not see each other's temporary settings.
#[derive(Debug, Default)]
pub(super) struct SharedSettings {
    /// While this is false, `settings` has the defaults, and no script takes the lock.
    is_changed: AtomicBool,
    settings: RwLock<Settings>,
}

impl SharedSettings {
    /// Gives the script that starts on this thread its copy, and returns that.
    pub fn begin_run(&self) -> Settings {
        let settings = match self.is_changed.load(Ordering::Acquire) {
            true => *self.settings.read().unwrap_or_else(PoisonError::into_inner),
            false => Settings::default(),
        };
        RUNNING.set(settings);
        settings
    }

    /// Publishes those settings that the script has changed.
    pub fn end_run(&self, before: Settings, is_rolled_back: impl FnOnce() -> bool) {
        let after = RUNNING.get();
        if after == before || is_rolled_back() {
            return;
        }
        self.update(|shared| {
            macro_rules! publish {
                ($($field:ident),*) => {
                    Settings { $($field: if after.$field == before.$field { shared.$field } else { after.$field }),* }
                };
            }
            publish!(sparse_convert, sparse_ratio, sparse_safe, encode_max_depth, decode_max_depth, encode_invalid, decode_invalid, mark_arrays, keep_buffer, precision)
        });
    }

    /// Restores the defaults.
    pub fn reset(&self) {
        self.update(|_| Settings::default());
    }

    fn update(&self, change: impl FnOnce(Settings) -> Settings) {
        let mut settings = self
            .settings
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        *settings = change(*settings);
        self.is_changed
            .store(*settings != Settings::default(), Ordering::Release);
    }
}

/// The global `cjson`, or a result of `cjson.new`, which has settings of its own.
#[derive(Clone, Copy)]
struct Instance(Option<Settings>);

impl Instance {
    fn settings(&self) -> Settings {
        self.0.unwrap_or_else(|| RUNNING.get())
    }

    fn change(&mut self, change: impl FnOnce(&mut Settings) -> c_int) -> c_int {
        let mut settings = self.settings();
        let results = change(&mut settings);
        match &mut self.0 {
            Some(own) => *own = settings,
            None => RUNNING.set(settings),
        }
        results
    }
}

const FUNCTIONS: &[(&str, Native<Instance>)] = &[
    ("encode", encode),
    ("decode", decode),
    ("decode_array_with_array_mt", |frame, instance, _| {
        instance
            .change(|settings| configure(frame, &mut [Setting::Switch(&mut settings.mark_arrays)]))
    }),
    ("encode_sparse_array", |frame, instance, _| {
        instance.change(|settings| {
            let convert = Setting::Switch(&mut settings.sparse_convert);
            let ratio = Setting::Integer(&mut settings.sparse_ratio, 0, i32::MAX);
            let safe = Setting::Integer(&mut settings.sparse_safe, 0, i32::MAX);
            configure(frame, &mut [convert, ratio, safe])
        })
    }),
    ("encode_max_depth", |frame, instance, _| {
        instance.change(|settings| {
            configure(
                frame,
                &mut [Setting::Integer(
                    &mut settings.encode_max_depth,
                    1,
                    i32::MAX,
                )],
            )
        })
    }),
    ("decode_max_depth", |frame, instance, _| {
        instance.change(|settings| {
            configure(
                frame,
                &mut [Setting::Integer(
                    &mut settings.decode_max_depth,
                    1,
                    i32::MAX,
                )],
            )
        })
    }),
    ("encode_number_precision", |frame, instance, _| {
        instance.change(|settings| {
            configure(
                frame,
                &mut [Setting::Integer(&mut settings.precision, 1, 14)],
            )
        })
    }),
    ("encode_keep_buffer", |frame, instance, _| {
        instance
            .change(|settings| configure(frame, &mut [Setting::Switch(&mut settings.keep_buffer)]))
    }),
    ("encode_invalid_numbers", |frame, instance, _| {
        instance.change(|settings| {
            configure(
                frame,
                &mut [Setting::SwitchOrNull(&mut settings.encode_invalid)],
            )
        })
    }),
    ("decode_invalid_numbers", |frame, instance, _| {
        instance.change(|settings| {
            configure(frame, &mut [Setting::Switch(&mut settings.decode_invalid)])
        })
    }),
    ("new", |frame, _, _| {
        push_instance(frame, Instance(Some(Settings::default())));
        1
    }),
];

/// Pushes the global `cjson`.
pub(super) fn push_library(frame: Frame<'_>) {
    push_instance(frame, Instance(None));
}

fn push_instance(frame: Frame<'_>, instance: Instance) {
    frame.push_library(instance, FUNCTIONS);
    frame.set_field("null", Slot::Null);
    frame.set_field("_NAME", Slot::String(b"cjson"));
    frame.set_field("_VERSION", Slot::String(b"2.1.0"));
}

/// A setting that an argument may change.
enum Setting<'a> {
    Switch(&'a mut bool),
    /// 0 is off, 1 is on, and 2 is `null`.
    SwitchOrNull(&'a mut u8),
    /// With its lowest and highest value.
    Integer(&'a mut i64, i32, i32),
}

/// Changes each setting whose argument is not nil, and returns the values of all.
fn configure(frame: Frame<'_>, settings: &mut [Setting<'_>]) -> c_int {
    let (count, given) = (settings.len() as c_int, frame.top());
    if given > count {
        frame.fail_argument(count + 1, format_args!("found too many arguments"));
    }
    for (at, setting) in (1..=given).zip(&mut *settings) {
        match setting {
            _ if matches!(frame.get(at), Slot::Nil) => {}
            Setting::Switch(on) => **on = option(frame, at, &["off", "on"]) == 1,
            Setting::SwitchOrNull(choice) => **choice = option(frame, at, &["off", "on", "null"]),
            Setting::Integer(setting, min, max) => {
                let value = frame.number_argument(at) as i64 as i32;
                if !(*min..=*max).contains(&value) {
                    frame
                        .fail_argument(1, format_args!("expected integer between {min} and {max}"));
                }
                **setting = value.into();
            }
        }
    }
    for setting in settings {
        frame.push(match setting {
            Setting::Switch(on) => Slot::Boolean(**on),
            Setting::SwitchOrNull(2) => Slot::String(b"null"),
            Setting::SwitchOrNull(choice) => Slot::Boolean(**choice == 1),
            Setting::Integer(value, ..) => Slot::Number(**value as f64),
        });
    }
    count
}

/// The index of the option that an argument names. A boolean names one of the first two.
fn option(frame: Frame<'_>, at: c_int, options: &[&str]) -> u8 {
    if let Slot::Boolean(on) = frame.get(at) {
        return on.into();
    }
    let text = frame.string_argument(at);
    let found = options.iter().position(|option| option.as_bytes() == text);
    found.unwrap_or_else(|| {
        let shown = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        frame.fail_argument(at, format_args!("invalid option '{shown}'"))
    }) as u8
}

fn expect_one_argument(frame: Frame<'_>) {
    if frame.top() != 1 {
        frame.fail_argument(1, format_args!("expected 1 argument"));
    }
}

fn decode(frame: Frame<'_>, instance: &mut Instance, buffer: &mut Vec<u8>) -> c_int {
    expect_one_argument(frame);
    let text = frame.string_argument(1);
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        frame.fail(format_args!(
            "JSON parser does not support UTF-16 or UTF-32"
        ));
    }
    Parser::new(frame, text, &instance.settings(), buffer).push_whole();
    1
}

// Encoding.

/// For each byte, the letter of its escape sequence; zero if it stands for itself.
const ESCAPES: [u8; 256] = {
    let mut escapes = [0; 256];
    let mut byte = 0;
    while byte < escapes.len() {
        escapes[byte] = match byte as u8 {
            own @ (b'"' | b'\\' | b'/') => own,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            0..=0x1f | 0x7f => b'u',
            _ => 0,
        };
        byte += 1;
    }
    escapes
};

struct Writer<'a> {
    frame: Frame<'a>,
    settings: &'a Settings,
    out: &'a mut Vec<u8>,
}

fn encode(frame: Frame<'_>, instance: &mut Instance, out: &mut Vec<u8>) -> c_int {
    expect_one_argument(frame);
    Writer {
        frame,
        settings: &instance.settings(),
        out,
    }
    .value(0);
    frame.push_string(out);
    1
}

impl Writer<'_> {
    fn cannot(&self, at: c_int, reason: &str) -> ! {
        let kind = self.frame.type_name(at);
        self.frame
            .fail(format_args!("Cannot serialise {kind}: {reason}"))
    }

    /// Writes the value on top of the stack.
    fn value(&mut self, depth: usize) {
        self.frame.limit(self.out);
        match self.frame.get(-1) {
            Slot::String(text) => self.string(text),
            Slot::Number(number) => self.number(-1, number),
            Slot::Boolean(true) => self.out.extend_from_slice(b"true"),
            Slot::Boolean(false) => self.out.extend_from_slice(b"false"),
            Slot::Table => self.table(self.frame.top(), depth + 1),
            Slot::Nil | Slot::Null => self.out.extend_from_slice(b"null"),
            Slot::Other => self.cannot(-1, "type not supported"),
        }
    }

    fn table(&mut self, table: c_int, depth: usize) {
        let frame = self.frame;
        if depth as i64 > self.settings.encode_max_depth || depth > DEPTH_LIMIT || !frame.reserve(4)
        {
            frame.fail(format_args!(
                "Cannot serialise, excessive nesting ({depth})"
            ));
        }
        let length = match self.is_marked_as_array(table) {
            true => Some(self.marked_length(table)),
            false => self.array_length(table).filter(|length| *length > 0),
        };
        let Some(length) = length else {
            return self.object(table, depth);
        };
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            frame.push_element(table, index);
            self.value(depth);
            frame.pop(1);
        }
        self.out.push(b']');
    }

    /// Whether the table's metatable has `__is_cjson_array`. Ours is a proxy, whose fields a raw lookup does not find.
    fn is_marked_as_array(&self, table: c_int) -> bool {
        let frame = self.frame;
        if !frame.push_metatable(table) {
            return false;
        }
        let metatable = frame.top();
        frame.push_registered(ARRAY_METATABLE);
        frame.push_field(metatable, "__is_cjson_array");
        let is_marked = frame.are_same(metatable, -2)
            || !matches!(frame.get(-1), Slot::Nil | Slot::Boolean(false));
        frame.pop(3);
        is_marked
    }

    fn object(&mut self, table: c_int, depth: usize) {
        let (frame, mut first) = (self.frame, true);
        self.out.push(b'{');
        frame.all_entries(table, || {
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            match frame.get(-2) {
                Slot::String(text) => self.string(text),
                Slot::Number(number) => {
                    self.out.push(b'"');
                    self.number(-2, number);
                    self.out.push(b'"');
                }
                _ => self.cannot(-2, "table key must be a number or string"),
            }
            self.out.push(b':');
            self.value(depth);
            true
        });
        self.out.push(b'}');
    }

    /// The length of a marked array. Lua's `#` can be huge for a table with few elements, so the holes are limited.
    fn marked_length(&self, table: c_int) -> usize {
        const HOLES_MAX: usize = 1 << 20;
        let length = self.frame.length(table);
        if length > HOLES_MAX {
            let mut count = 0;
            self.frame.all_entries(table, || {
                count += 1;
                true
            });
            if length - HOLES_MAX > count {
                self.cannot(table, "excessively sparse array");
            }
        }
        length
    }

    /// How long an array a table is, `None` for an object.
    fn array_length(&self, table: c_int) -> Option<usize> {
        let (mut largest, mut count) = (0, 0);
        let is_array = self.frame.all_entries(table, || match self.frame.get(-2) {
            Slot::Number(key)
                if (1.0..=f64::from(i32::MAX)).contains(&key) && key as i64 as f64 == key =>
            {
                (largest, count) = (largest.max(key as i64), count + 1);
                true
            }
            _ => false,
        });
        let Settings {
            sparse_ratio,
            sparse_safe,
            sparse_convert,
            ..
        } = *self.settings;
        let is_sparse = sparse_ratio > 0 && largest > count * sparse_ratio && largest > sparse_safe;
        if is_array && is_sparse && !sparse_convert {
            self.cannot(table, "excessively sparse array");
        }
        (is_array && !is_sparse).then_some(largest as usize)
    }

    /// Writes the number that is at `at` on the stack.
    #[inline(never)] // its buffers stay out of the recursion
    fn number(&mut self, at: c_int, number: f64) {
        if number.is_finite() {
            return append_general(self.out, number, self.settings.precision as usize);
        }
        let text: &[u8] = match self.settings.encode_invalid {
            0 => self.cannot(at, "must not be NaN or Inf"),
            1 if number.is_nan() => b"nan",
            1 if number > 0.0 => b"inf",
            1 => b"-inf",
            _ => b"null",
        };
        self.out.extend_from_slice(text);
    }

    fn string(&mut self, mut text: &[u8]) {
        self.out.push(b'"');
        while let Some(at) = text
            .iter()
            .position(|byte| ESCAPES[usize::from(*byte)] != 0)
        {
            let (byte, letter) = (usize::from(text[at]), ESCAPES[usize::from(text[at])]);
            self.out.extend_from_slice(&text[..at]);
            self.out.extend_from_slice(&[b'\\', letter]);
            if letter == b'u' {
                let digits = b"0123456789abcdef";
                self.out
                    .extend_from_slice(&[b'0', b'0', digits[byte >> 4], digits[byte & 15]]);
            }
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
    }
}
