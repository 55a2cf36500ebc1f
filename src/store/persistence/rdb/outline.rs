//! Checks whether a file can be read, while its bytes pass and without keeping them: its version, the types of its values, that
//! it is complete, and its checksum.
//!
//! A replica drops its data for a copy of its primary's. It must know before that whether it can load the copy, and keeping the
//! copy beside the old data would take twice the memory. So this reads only the lengths, and skips the contents. Errors within
//! a value show when it is loaded.

use std::collections::BTreeMap;

use super::code::{self, CHECKSUM_SINCE, VERSION_VALKEY, module_tag, opcode, value_type};
use super::input::Input;
use super::problem::{ForeignKey, Halt, Problem, What};
use super::read::version_of;
use super::value::{is_built_in, outline_of};
use slotwise_foundation::base::crc64;
use slotwise_foundation::codec::Part::{self, *};
use slotwise_foundation::codec::module;

/// The parts being read, the index of the next one, and how often they repeat.
#[derive(Clone, Copy, Debug)]
struct Frame {
    parts: &'static [Part],
    at: usize,
    left: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Header,
    Within,
    Sum,
    Done,
}

/// Reads the outline of a file; see the head of this module.
#[derive(Debug)]
pub struct Outline {
    check_sum: bool,
    place: Place,
    version: u16,
    frames: Vec<Frame>,
    /// Remaining bytes of a string that is skipped.
    skip: u64,
    /// The part of a kept string that has arrived.
    kept: Option<Vec<u8>>,
    /// The beginning of a number, or of a string's length, that continues in the next chunk.
    cut: Vec<u8>,
    offset: u64,
    sum: u64,
    databases: u64,
    keys: u64,
    libraries: Vec<Vec<u8>>,
    /// The number of fields of each hash template, by ID.
    templates: BTreeMap<u64, u64>,
}

impl Outline {
    /// Begins a file. `check_sum` is `rdbchecksum`.
    pub fn new(check_sum: bool) -> Self {
        Outline {
            check_sum,
            place: Place::Header,
            version: 0,
            frames: Vec::new(),
            skip: 0,
            kept: None,
            cut: Vec::new(),
            offset: 0,
            sum: 0,
            databases: 0,
            keys: 0,
            libraries: Vec::new(),
            templates: BTreeMap::new(),
        }
    }

    /// How many databases the file needs.
    pub fn databases(&self) -> u64 {
        self.databases
    }

    /// How many keys have begun.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// The checksum computed over a complete file; `None` if its version has none.
    pub fn checksum(&self) -> Option<u64> {
        (self.version >= CHECKSUM_SINCE).then_some(self.sum)
    }

    /// The sources of its function libraries.
    pub fn libraries(&self) -> &[Vec<u8>] {
        &self.libraries
    }

    /// Reads the next bytes. After an error no more can be read.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), Problem> {
        let (mut at, mut summed) = (0, 0);
        while at < bytes.len() {
            if self.skip > 0 {
                let passed = self.skip.min((bytes.len() - at) as u64) as usize;
                if let Some(kept) = &mut self.kept {
                    kept.extend_from_slice(&bytes[at..at + passed]);
                }
                (at, self.skip) = (at + passed, self.skip - passed as u64);
                self.offset += passed as u64;
                continue;
            }
            self.keep_library()?;
            // A number that is spread over two chunks is joined byte by byte, as it is short.
            let shares = !self.cut.is_empty();
            if shares {
                self.cut.push(bytes[at]);
                at += 1;
            }
            let cut = std::mem::take(&mut self.cut);
            let at_hand = if shares { &cut[..] } else { &bytes[at..] };
            let mut input = Input::new(at_hand, self.offset, false);
            let was = self.place;
            match self.step(&mut input) {
                Ok(()) => {
                    let read = input.at;
                    self.offset += read as u64;
                    if !shares {
                        at += read;
                    }
                }
                Err(Halt::More(_)) if shares => self.cut = cut,
                Err(Halt::More(_)) => {
                    self.cut = bytes[at..].to_vec();
                    at = bytes.len();
                }
                Err(Halt::Bad(problem)) => return Err(problem),
            }
            if was == Place::Within && self.place != was {
                self.add_up(&bytes[summed..at]);
                summed = bytes.len();
            }
        }
        if matches!(self.place, Place::Header | Place::Within) {
            self.add_up(&bytes[summed..]);
        }
        Ok(())
    }

    /// At the end of the input: an error if the file is incomplete.
    pub fn end(&self) -> Result<(), Problem> {
        match self.place {
            Place::Done => Ok(()),
            _ => Err(self.bad(What::Truncated)),
        }
    }

    fn bad(&self, what: What) -> Problem {
        Problem {
            offset: self.offset,
            what,
        }
    }

    fn add_up(&mut self, bytes: &[u8]) {
        if self.check_sum {
            self.sum = crc64::update(self.sum, bytes);
        }
    }

    /// Reads one number, or the head of one string. If bytes are missing nothing changes.
    fn step(&mut self, input: &mut Input<'_>) -> Result<(), Halt> {
        match self.place {
            Place::Header => {
                self.version = version_of(input)?;
                self.place = Place::Within;
            }
            Place::Within => match self.frames.last().copied() {
                None => self.between(input)?,
                Some(frame) => self.part(frame, input)?,
            },
            Place::Sum => {
                let sum = u64::from_le_bytes(input.take(8)?.try_into().expect("eight bytes"));
                if self.check_sum && sum != 0 && sum != self.sum {
                    return Err(Halt::Bad(self.bad(What::Checksum {
                        expected: sum,
                        found: self.sum,
                    })));
                }
                self.place = Place::Done;
            }
            Place::Done => {
                let byte = input.u8()?;
                return Err(input.bad_at(0, What::Opcode(byte)));
            }
        }
        Ok(())
    }

    /// Reads the byte that tells what follows.
    fn between(&mut self, input: &mut Input<'_>) -> Result<(), Halt> {
        let kind = input.u8()?;
        let parts: &'static [Part] = match kind {
            opcode::EXPIRE_MS => &[Bytes(8)],
            opcode::EXPIRE_SECONDS => &[Bytes(4)],
            opcode::IDLE => &[Numbers(1)],
            opcode::FREQ => &[Bytes(1)],
            opcode::AUX => &[Text, Text],
            opcode::RESIZE => &[Numbers(2)],
            opcode::SLOT => &[Numbers(3)],
            opcode::SLOT_IMPORT if self.version >= VERSION_VALKEY => &[Text, Each(&[Numbers(2)])],
            opcode::SELECT => &[Database],
            opcode::FUNCTION => &[Library],
            opcode::MODULE_AUX => &[Numbers(3), ModuleData],
            opcode::EOF => {
                self.place = match self.version {
                    CHECKSUM_SINCE.. => Place::Sum,
                    _ => Place::Done,
                };
                return Ok(());
            }
            opcode::TEMPLATE if self.version < VERSION_VALKEY => {
                let (id, left) = (input.length()?, input.length()?);
                self.templates.insert(id, left);
                if left > 0 {
                    self.frames.push(Frame {
                        parts: &[Text],
                        at: 0,
                        left,
                    });
                }
                return Ok(());
            }
            opcode::INLINE_UPDATE => return Err(input.bad_at(0, What::InlineUpdate)),
            opcode::KEY_META | opcode::FUNCTION_PRE_RELEASE => {
                return Err(input.bad_at(0, What::Opcode(kind)));
            }
            byte => {
                let kind = code::type_of(byte, self.version);
                if let Some(type_name) = code::foreign_name(kind) {
                    let key = ForeignKey::new(type_name, &input.string()?.into_vec());
                    return Err(input.bad_at(0, What::ForeignKey(key)));
                }
                self.keys += 1;
                let value: Option<&[Part]> = match kind {
                    value_type::TEMPLATE_LISTPACK_REF => Some(&[Text]),
                    value_type::TEMPLATE_ARRAY_REF => Some(&[TemplateValues]),
                    _ => outline_of(kind),
                };
                let value = value.ok_or_else(|| input.bad_at(0, What::Type(byte)))?;
                self.frames.push(Frame {
                    parts: value,
                    at: 0,
                    left: 1,
                });
                &[Text] // the key, which is read first
            }
        };
        self.frames.push(Frame {
            parts,
            at: 0,
            left: 1,
        });
        Ok(())
    }

    fn part(&mut self, frame: Frame, input: &mut Input<'_>) -> Result<(), Halt> {
        let (mut again, mut once) = (None, None);
        match frame.parts[frame.at] {
            Text => self.skip = input.string_head()?,
            Numbers(count) => {
                for _ in 0..count {
                    input.length()?;
                }
            }
            Bytes(count) => self.skip = count,
            Score => {
                let length = input.u8()?;
                self.skip = if length > 252 { 0 } else { length.into() };
            }
            Each(parts) => again = Some((parts, input.length()?)),
            EachAfter(first, parts) => {
                (again, once) = (Some((parts, input.length()?)), Some(first))
            }
            OneOf(choices) => {
                let tag = input.length()?;
                let chosen = choices.get(tag as usize);
                once = Some(chosen.ok_or_else(|| input.bad_at(0, What::Tag(tag)))?);
            }
            TemplateValues => {
                let count = self.templates.get(&input.length()?);
                again = Some((
                    &[Text][..],
                    *count.ok_or_else(|| input.bad_at(0, What::Template))?,
                ));
            }
            Database => self.databases = self.databases.max(input.length()?.saturating_add(1)),
            Library => {
                self.skip = input.string_head()?;
                self.kept = Some(input.since(0).to_vec());
            }
            ModuleId => {
                let id = module::ModuleId(input.length()?);
                if !is_built_in(id) {
                    return Err(input.bad_at(0, id.unsupported()));
                }
            }
            ModuleData => match input.length()? {
                module_tag::END => {}
                tag => {
                    let item: &'static [Part] = match tag {
                        module_tag::SIGNED | module_tag::UNSIGNED => &[Numbers(1)],
                        module_tag::FLOAT => &[Bytes(4)],
                        module_tag::DOUBLE => &[Bytes(8)],
                        module_tag::STRING => &[Text],
                        other => return Err(input.bad_at(0, What::Opcode(other as u8))),
                    };
                    // The module's data continues after the item.
                    self.frames.push(Frame {
                        parts: item,
                        at: 0,
                        left: 1,
                    });
                    return Ok(());
                }
            },
        }
        self.advance();
        if let Some((parts, left @ 1..)) = again {
            self.frames.push(Frame { parts, at: 0, left });
        }
        if let Some(parts) = once.map(std::slice::from_ref) {
            self.frames.push(Frame {
                parts,
                at: 0,
                left: 1,
            });
        }
        Ok(())
    }

    /// Goes to the next part after one was read: to the following one, to a repetition, or to what comes after them.
    fn advance(&mut self) {
        let frame = self.frames.last_mut().expect("a part belongs to a frame");
        frame.at += 1;
        if frame.at == frame.parts.len() {
            (frame.at, frame.left) = (0, frame.left - 1);
            if frame.left == 0 {
                self.frames.pop();
            }
        }
    }

    /// Keeps the source of a library, once it is complete.
    fn keep_library(&mut self) -> Result<(), Problem> {
        if let Some(kept) = self.kept.take() {
            let mut input = Input::new(&kept, self.offset - kept.len() as u64, true);
            match input.string() {
                Ok(source) => self.libraries.push(source.into_vec()),
                Err(Halt::Bad(problem)) => return Err(problem),
                Err(Halt::More(_)) => unreachable!("all of it has come"),
            }
        }
        Ok(())
    }
}
