//! Reads whole files as their bytes arrive: from a disk, or from a primary's socket.
//!
//! The caller feeds bytes in chunks of any size and asks for the next event until the reader needs more. Memory is bounded by
//! the largest value, plus a chunk: a big value is built while its bytes arrive.

use super::Limits;
use super::code::{self, CHECKSUM_SINCE, MAGIC, MAGIC_VALKEY, VERSION_VALKEY, module_tag, opcode};
use super::input::Input;
use super::problem::{ForeignKey, Halt, Problem, What};
use super::value::{Building, Content, Raw};
use slotwise_foundation::base::crc64;
use slotwise_foundation::codec::module::{ModuleId, skip_field};
use slotwise_foundation::codec::template::{Names, Templates, read_names};
use slotwise_search::catalog::Catalog;
use slotwise_search::codec::{is_catalog, read_catalog, read_stamps};

/// Digits of the version.
const VERSION_DIGITS: usize = 4;

/// A key from a file.
#[derive(Debug)]
pub struct Loaded {
    /// Its database; not checked against how many there are.
    pub db: u64,
    /// Its name.
    pub key: Vec<u8>,
    /// What it holds; empty structures are passed on as such.
    pub content: Content,
    /// Unix milliseconds.
    pub expire_at: Option<i64>,
    /// Seconds without access before the file was written.
    pub idle_seconds: Option<u64>,
    /// The access counter.
    pub freq: Option<u8>,
}

/// What the reader has found in the file.
#[derive(Debug)]
pub enum Event {
    /// More bytes must be fed first.
    More,
    /// A fact about the file.
    Aux(Vec<u8>, Vec<u8>),
    /// The source of a function library.
    Function(Vec<u8>),
    /// Definitions of search indexes, or spelling dictionaries.
    Catalog(Box<Catalog>),
    /// Auxiliary data of a module cannot be loaded. Empty data is not reported.
    ModuleAux(Box<UnsupportedAux>),
    /// Hints about the following keys: their database, their number, and how many have an expiry.
    Sizes(u64, u64, u64),
    /// A key.
    Key(Box<Loaded>),
    /// The end. Bytes fed after it are in [`Reader::rest`].
    End,
}

/// Auxiliary data that a load would lose.
#[derive(Debug)]
pub struct UnsupportedAux {
    /// Its type and encoding version.
    pub id: ModuleId,
    reason: String,
    /// The search definitions in it that can be loaded.
    usable: Catalog,
}

impl UnsupportedAux {
    /// Returns the usable part if the rest `may_be_lost`, and otherwise the error that ends the load.
    pub fn skip(self, may_be_lost: bool) -> Result<Catalog, String> {
        let (name, version, reason) = (self.id.name(), self.id.version(), self.reason);
        let what = match name.as_str() {
            "ft_index0" | "Vk-Search" => "definitions of search indexes",
            "scdtype00" => "spelling dictionaries",
            _ => "module data",
        };
        let what = format!("{what} (module type '{name}', version {version}): {reason}");
        if !may_be_lost {
            return Err(format!(
                "Can't load the snapshot's {what}. To lose that data and load the rest, start the server with 'rdb-skip-unsupported-module-data yes'"
            ));
        }
        log::warn!("Skipping the snapshot's {what}. Later snapshots will not contain that data");
        Ok(self.usable)
    }
}

/// The longest value that is passed on undecoded (see [`Reader::leave_raw`]). A longer one is decoded as its bytes arrive, so
/// that it is never in memory twice.
const RAW_MAX: usize = 64 * 1024;

/// The key whose value is being read.
struct Opened {
    key: Vec<u8>,
    building: Building,
}

#[derive(Clone, Copy, Default)]
struct Facts {
    expire_at: Option<i64>,
    idle_seconds: Option<u64>,
    freq: Option<u8>,
}

/// The auxiliary data that is being read.
struct ModuleAux {
    id: ModuleId,
    /// A field so far was more than a count of zero.
    has_data: bool,
    /// The fields so far, if they can be decoded.
    fields: Option<Vec<u8>>,
}

impl ModuleAux {
    fn add(&mut self, field: &[u8]) {
        self.has_data |= field != [module_tag::UNSIGNED as u8, 0];
        self.fields
            .iter_mut()
            .for_each(|fields| fields.extend_from_slice(field));
    }

    fn finish(mut self) -> Step {
        if !self.has_data {
            return Step::On;
        }
        self.add(&[module_tag::END as u8]);
        let (usable, problems) = match self.fields {
            Some(fields) => read_catalog(self.id, &fields),
            None => (
                Catalog::default(),
                vec!["the encoding is not supported".to_owned()],
            ),
        };
        Step::Event(match problems.is_empty() {
            true => Event::Catalog(Box::new(usable)),
            false => Event::ModuleAux(Box::new(UnsupportedAux {
                id: self.id,
                reason: problems.join("; "),
                usable,
            })),
        })
    }
}

enum State {
    Header,
    Between,
    Value(Box<Opened>),
    /// Within a module's auxiliary data.
    Module(ModuleAux),
    Sum,
    Done,
}

/// Reads a file; see the head of this module.
pub struct Reader {
    limits: Limits,
    raw: bool,
    check_sum: bool,
    buffer: Vec<u8>,
    /// Number of bytes of the buffer that have been read.
    at: usize,
    /// Number of bytes of the buffer that are in the checksum.
    summed: usize,
    /// Offset of the buffer's first byte.
    base: u64,
    sum: u64,
    /// The buffer must hold this many bytes before reading can continue.
    wanted: usize,
    ended: bool,
    version: u16,
    db: u64,
    facts: Facts,
    templates: Templates,
    state: State,
}

impl Reader {
    /// A reader that builds values with encodings by these limits. `check_sum` is `rdbchecksum`.
    pub fn new(limits: Limits, check_sum: bool) -> Self {
        Reader {
            limits,
            raw: false,
            check_sum,
            buffer: Vec::new(),
            at: 0,
            summed: 0,
            base: 0,
            sum: 0,
            wanted: 0,
            ended: false,
            version: 0,
            db: 0,
            facts: Facts::default(),
            templates: Templates::new(),
            state: State::Header,
        }
    }

    /// Passes values of moderate size on undecoded ([`Content::Raw`]): the receiver decodes them, perhaps on another core.
    #[must_use]
    pub fn leave_raw(self) -> Self {
        Reader { raw: true, ..self }
    }

    /// Feeds the next bytes of the file.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.add_up();
        self.buffer.drain(..self.at);
        self.base += self.at as u64;
        self.wanted = self.wanted.saturating_sub(self.at);
        self.summed = 0;
        self.at = 0;
        self.buffer.extend_from_slice(bytes);
    }

    /// Says that nothing will follow.
    pub fn end(&mut self) {
        self.ended = true;
    }

    /// Offset of what is read next.
    pub fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// The version of the file, once its first bytes have been read.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// What was fed beyond the end of the file.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.at..]
    }

    /// The next event. After an error no more can be read.
    pub fn next_event(&mut self) -> Result<Event, Problem> {
        loop {
            if self.buffer.len() < self.wanted && !self.ended {
                return Ok(Event::More);
            }
            let mut input = Input::new(
                &self.buffer[self.at..],
                self.base + self.at as u64,
                self.ended,
            );
            let state = std::mem::replace(&mut self.state, State::Done);
            let outcome = step(
                state,
                &mut input,
                &mut self.state,
                &mut self.facts,
                &mut self.db,
                (&self.limits, self.raw, self.version),
                &self.templates,
            );
            let advanced = input.at;
            match outcome {
                Ok(step) => {
                    self.at += advanced;
                    match step {
                        Step::On => {}
                        Step::Version(version) => self.version = version,
                        Step::Template(id, names) => {
                            if self.templates.insert(id, names).is_some() {
                                return Err(Problem {
                                    offset: self.offset(),
                                    what: What::Duplicate,
                                });
                            }
                        }
                        Step::Event(Event::End) => {
                            self.add_up();
                            if self.version < CHECKSUM_SINCE {
                                return Ok(Event::End);
                            }
                            self.state = State::Sum;
                        }
                        Step::Event(event) => return Ok(event),
                        Step::Sum(found) => {
                            self.summed = self.at;
                            if self.check_sum && found != 0 && found != self.sum {
                                return Err(Problem {
                                    offset: self.offset(),
                                    what: What::Checksum {
                                        expected: found,
                                        found: self.sum,
                                    },
                                });
                            }
                            return Ok(Event::End);
                        }
                        Step::Nothing => return Ok(Event::End),
                    }
                }
                Err(Halt::More(more)) => {
                    self.at += advanced;
                    self.wanted = self.buffer.len() + more;
                    return Ok(Event::More);
                }
                Err(Halt::Bad(problem)) => return Err(problem),
            }
        }
    }

    /// Adds the bytes that have been read to the checksum.
    fn add_up(&mut self) {
        if matches!(self.state, State::Done) {
            return;
        }
        if self.check_sum && !matches!(self.state, State::Sum) {
            self.sum = crc64::update(self.sum, &self.buffer[self.summed..self.at]);
        }
        self.summed = self.at;
    }
}

enum Step {
    On,
    Version(u16),
    Template(u64, Names),
    Event(Event),
    Sum(u64),
    Nothing,
}

/// Does one step. The new state goes into `next`; if bytes are missing, the input stands where the next attempt has to begin.
fn step(
    state: State,
    input: &mut Input<'_>,
    next: &mut State,
    facts: &mut Facts,
    db: &mut u64,
    (limits, raw, version): (&Limits, bool, u16),
    templates: &Templates,
) -> Result<Step, Halt> {
    let before = input.at;
    match state {
        State::Done => Ok(Step::Nothing),
        State::Header => {
            *next = State::Header;
            let version = version_of(input)?;
            *next = State::Between;
            Ok(Step::Version(version))
        }
        State::Sum => {
            *next = State::Sum;
            let sum = u64::from_le_bytes(input.take(8)?.try_into().expect("eight bytes"));
            *next = State::Done;
            Ok(Step::Sum(sum))
        }
        State::Module(mut aux) => match skip_field(input) {
            Ok(true) => {
                *next = State::Between;
                Ok(aux.finish())
            }
            Ok(false) => {
                aux.add(input.since(before));
                *next = State::Module(aux);
                Ok(Step::On)
            }
            Err(halt) => {
                input.at = before;
                *next = State::Module(aux);
                Err(halt)
            }
        },
        State::Value(mut opened) => match opened.building.go_on(input, limits) {
            Ok(content) => {
                *next = State::Between;
                let facts = std::mem::take(facts);
                Ok(Step::Event(Event::Key(Box::new(loaded(
                    *db, opened.key, content, facts,
                )))))
            }
            Err(halt) => {
                *next = State::Value(opened);
                Err(halt)
            }
        },
        State::Between => {
            *next = State::Between;
            let step = between(input, next, facts, db, (limits, raw, version), templates);
            if let Err(Halt::More(_)) = step {
                input.at = before;
            }
            step
        }
    }
}

/// The version at the beginning of a file, if it is supported.
pub(super) fn version_of(input: &mut Input<'_>) -> Result<u16, Halt> {
    let header = input.take(MAGIC.len() + VERSION_DIGITS)?;
    let (digits, is_valkey) = match header.strip_prefix(MAGIC_VALKEY) {
        Some(digits) => (digits, true),
        None => match header.strip_prefix(MAGIC) {
            Some(digits) => (digits, false),
            None => return Err(input.bad_at(0, What::Magic)),
        },
    };
    let at = header.len() - digits.len();
    let version = digits.iter().try_fold(0u16, |version, digit| {
        digit
            .is_ascii_digit()
            .then(|| version * 10 + u16::from(digit - b'0'))
    });
    match version {
        Some(version) if code::is_read(version) && is_valkey == (version >= VERSION_VALKEY) => {
            Ok(version)
        }
        Some(version) => Err(input.bad_at(at, What::Version(version.into()))),
        None => Err(input.bad_at(at, What::Magic)),
    }
}

/// Reads what may come between two keys, or the beginning of a key.
fn between(
    input: &mut Input<'_>,
    next: &mut State,
    facts: &mut Facts,
    db: &mut u64,
    (limits, raw, version): (&Limits, bool, u16),
    templates: &Templates,
) -> Result<Step, Halt> {
    let at = input.at;
    let kind = input.u8()?;
    match kind {
        opcode::EXPIRE_MS => facts.expire_at = Some(input.i64_le()?),
        opcode::EXPIRE_SECONDS => facts.expire_at = Some(i64::from(input.i32_le()?) * 1000),
        opcode::IDLE => facts.idle_seconds = Some(input.length()?),
        opcode::FREQ => facts.freq = Some(input.u8()?),
        opcode::AUX => {
            let name = input.string()?.into_vec();
            let value = input.string()?.into_vec();
            return Ok(Step::Event(match read_stamps(&name, &value) {
                Some(catalog) => Event::Catalog(Box::new(catalog)),
                None => Event::Aux(name, value),
            }));
        }
        opcode::RESIZE => {
            let (keys, expires) = (input.length()?, input.length()?);
            return Ok(Step::Event(Event::Sizes(*db, keys, expires)));
        }
        opcode::SLOT => {
            for _ in 0..3 {
                input.length()?;
            }
        }
        opcode::SLOT_IMPORT if version >= code::VERSION_VALKEY => {
            // As Redis describes an import in an AUX field. The nodes are not known.
            let name = String::from_utf8_lossy(&input.string()?.into_vec()).into_owned();
            let mut ranges = Vec::new();
            for _ in 0..input.length()? {
                ranges.push(format!("{}-{}", input.length()?, input.length()?));
            }
            let task = format!("{name}:{name}:{name}:import:none:{}", ranges.join(" "));
            return Ok(Step::Event(Event::Aux(
                code::AUX_SLOT_MIGRATION.into(),
                task.into(),
            )));
        }
        opcode::SELECT => *db = input.length()?,
        opcode::FUNCTION => {
            let source = input.string()?.into_vec();
            return Ok(Step::Event(Event::Function(source)));
        }
        opcode::MODULE_AUX => {
            let id = ModuleId(input.length()?);
            let is_number = input.length()? == module_tag::UNSIGNED;
            input.length()?;
            if !is_number {
                return Err(input.bad_at(at, What::Opcode(kind)));
            }
            *next = State::Module(ModuleAux {
                id,
                has_data: false,
                fields: is_catalog(id).then(Vec::new),
            });
        }
        opcode::EOF => return Ok(Step::Event(Event::End)),
        opcode::TEMPLATE if version < VERSION_VALKEY => {
            return Ok(Step::Template(input.length()?, read_names(input)?));
        }
        opcode::INLINE_UPDATE => return Err(input.bad_at(at, What::InlineUpdate)),
        opcode::KEY_META | opcode::FUNCTION_PRE_RELEASE => {
            return Err(input.bad_at(at, What::Opcode(kind)));
        }
        byte => {
            let kind = code::type_of(byte, version);
            let key = input.string()?.into_vec();
            if let Some(type_name) = code::foreign_name(kind) {
                let key = ForeignKey::new(type_name, &key);
                return Err(input.bad_at(at, What::ForeignKey(key)));
            }
            if raw && let Some(value) = Raw::cut(kind, input, RAW_MAX)? {
                let facts = std::mem::take(facts);
                let content = Content::Raw(value);
                return Ok(Step::Event(Event::Key(Box::new(loaded(
                    *db, key, content, facts,
                )))));
            }
            let building = Building::begin_in_file(kind, input, templates, limits).map_err(
                |halt| match halt {
                    // The error is in the type, which comes before the key.
                    Halt::Bad(Problem {
                        what: What::Type(_),
                        ..
                    }) => input.bad_at(at, What::Type(byte)),
                    other => other,
                },
            )?;
            *next = State::Value(Box::new(Opened { key, building }));
        }
    }
    Ok(Step::On)
}

fn loaded(db: u64, key: Vec<u8>, content: Content, facts: Facts) -> Loaded {
    Loaded {
        db,
        key,
        content,
        expire_at: facts.expire_at,
        idle_seconds: facts.idle_seconds,
        freq: facts.freq,
    }
}
