//! The thread that reads a migration channel. It reports messages to the control core, and sends imported commands to the cores
//! that own their slots. A message that ends a stage is reported only after every command before it has been applied.

use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use super::channel::{Channel, Surroundings};
use super::driver::restore_command;
use slotwise_cluster::migration::Message;
use slotwise_cluster::migration::transfer::{Batch, Order, Report, Signals, Transfer, Way};
use slotwise_cluster::migration::wire::SourceSettings;
use slotwise_dispatch::admit;
use slotwise_dispatch::keys::routed_places;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_io::remote::Client;
use slotwise_io::tls::Stream;
use slotwise_script::Metadata;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_store::persistence::rdb::{self, Restoring};

/// Bytes read at a time, which also bounds a batch of ordinary commands.
const READ_BYTES: usize = 32 * 1024;
/// Bytes in the cores' queues above which nothing more is read.
const UNAPPLIED_MAX: usize = 1 << 20;
/// The longest reply line.
const LINE_MAX: usize = 16 * 1024;
/// The longest command: the parser's offsets have 32 bits.
const COMMAND_MAX: usize = (u32::MAX >> 1) as usize;
/// A RESTORE with a larger payload is decoded here, so that it does not stall a core.
const DECODED_FROM: usize = 256 * 1024;
/// Commands that change no key. Transactions need no framing, since the slots become visible all at once.
const SKIPPED: [&str; 6] = ["MULTI", "EXEC", "PING", "REPLCONF", "PUBLISH", "SPUBLISH"];

const STOPPED: &str = "The import has stopped";
const CLOSED: &str = "Connection lost. The other node's status may give the reason";

/// See the head of the file.
pub(super) struct Reader<'a> {
    channel: &'a Channel,
    stream: &'a Stream,
    around: &'a Surroundings,
    import: Option<Arc<Transfer>>,
    /// By shard: commands that have not been sent to its core.
    batches: Vec<Vec<u8>>,
    /// Bytes of skipped commands, which count for the offset.
    skipped: usize,
    is_other_db: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(channel: &'a Channel, stream: &'a Stream, around: &'a Surroundings) -> Self {
        Reader {
            channel,
            stream,
            around,
            import: None,
            batches: vec![Vec::new(); around.links.shards()],
            skipped: 0,
            is_other_db: false,
        }
    }

    /// Reads until the channel ends, and returns the reason.
    pub(super) fn run(mut self, mut client: Client) -> Result<(), String> {
        let limits = Limits {
            bulk_max: COMMAND_MAX as u64,
            authenticated: true,
        };
        let (mut parser, mut spans) = (Parser::default(), Vec::new());
        loop {
            let input = &mut client.input;
            let mut rest = &input[..];
            while let Some(&first) = rest.first() {
                if first != b'*' {
                    let Some(end) = memchr::memchr(b'\n', rest) else {
                        break;
                    };
                    self.on_line(rest[..end].trim_ascii())?;
                    rest = &rest[end + 1..];
                    continue;
                }
                spans.clear();
                let length = match parser.next(rest, 0, limits, &mut spans) {
                    Parsed::Request(length) => length,
                    Parsed::Incomplete { .. } => break,
                    Parsed::Failed(text) => {
                        return Err(format!(
                            "Protocol error: {}",
                            String::from_utf8_lossy(&text)
                        ));
                    }
                };
                if !spans.is_empty() {
                    self.on_command(&Args::new(rest, &spans, Caller::default()), &rest[..length])?;
                }
                rest = &rest[length..];
            }
            if rest.len()
                > if rest.starts_with(b"*") {
                    COMMAND_MAX
                } else {
                    LINE_MAX
                }
            {
                return Err("Protocol error: a command or reply is too long".to_owned());
            }
            let used = input.len() - rest.len();
            input.drain(..used);
            if used > 0 {
                input.shrink_to(4 * READ_BYTES);
            }
            self.dispatch(UNAPPLIED_MAX)?;
            client
                .fill(READ_BYTES)
                .map_err(|error| match error.kind() {
                    ErrorKind::UnexpectedEof => CLOSED.to_owned(),
                    _ => format!("Connection lost: {error}"),
                })?;
        }
    }

    fn on_line(&mut self, line: &[u8]) -> Result<(), String> {
        let Some((kind, text)) = line.split_first() else {
            self.report(Message::Alive); // Redis sends newlines while it waits for a snapshot
            return Ok(());
        };
        let text = String::from_utf8_lossy(text).into_owned();
        match kind {
            b'+' => self.report(Message::Status(text)),
            b'-' => self.report(Message::Error(text)),
            _ => return Err("Protocol error: expected a command or a status".to_owned()),
        }
        Ok(())
    }

    fn report(&self, message: Message) {
        self.around
            .links
            .report(Report::Message(self.channel.id, message));
    }

    fn on_command(&mut self, args: &Args<'_>, bytes: &[u8]) -> Result<(), String> {
        let command = commands().for_effects().find(args.get(0));
        let first_key = command.map_or(0, |command| usize::from(command.first_key));
        if first_key == 0 || args.is(0, "SPUBLISH") {
            if args.is(0, "CLUSTER") && args.len() > 2 && args.is(1, "SYNCSLOTS") {
                return self.on_message(args);
            }
            if command.is_none()
                && let Some(settings) =
                    SourceSettings::parse(&args.iter_from(0).collect::<Vec<_>>())
            {
                self.report(Message::Settings(settings));
                return Ok(());
            }
            let is_select = args.is(0, "SELECT");
            if is_select {
                self.is_other_db = args.opt(1) != Some(b"0");
            }
            if is_select || SKIPPED.iter().any(|name| args.is(0, name)) || has_no_functions(args) {
                self.skipped += bytes.len();
                return Ok(());
            }
        }
        if self.is_other_db {
            return Err(
                "The source has keys in a database other than 0, which is not supported".to_owned(),
            );
        }
        if self.import.is_none() {
            self.import = Some(self.channel.await_import().ok_or(STOPPED)?);
        }
        // It needs all shards, so it gets a batch of its own, and the documents wait for it.
        if command.is_some_and(|it| it.changes_search_catalog()) {
            self.dispatch(0)?;
            self.send(0, bytes.to_vec(), None);
            return self.dispatch(0);
        }
        if let Some(missing) = self.missing_libraries(args) {
            self.batches[0].extend(restore_command(&missing).unwrap_or_default());
            return Ok(());
        }
        // The core checks the command. One without keys, or an unknown one, goes to the first.
        let key = match first_key {
            0 => find_key(args),
            place => args.opt(place),
        };
        let shard = key.map_or(0, |key| usize::from(key_slot(key)) % self.batches.len());
        if bytes.len() > DECODED_FROM && args.len() > 3 && args.is(0, "RESTORE") {
            self.dispatch(UNAPPLIED_MAX)?;
            let (payload, limits) = (args.get(3), rdb::Limits::of(&self.around.config));
            let mut decoded = Box::new(Restoring::of(payload));
            while !decoded.go_on(payload, &limits, true) {}
            self.send(shard, bytes.to_vec(), Some(decoded));
            return Ok(());
        }
        self.batches[shard].extend_from_slice(bytes);
        Ok(())
    }

    /// The libraries of a FUNCTION RESTORE that this node lacks, if the import must not replace the others.
    fn missing_libraries(&self, args: &Args<'_>) -> Option<Vec<Vec<u8>>> {
        let way = &self.import.as_ref()?.way;
        if !matches!(
            way,
            Way::Import {
                keeps_functions: true
            }
        ) || !args.is(0, "FUNCTION")
        {
            return None;
        }
        let name = |code: &Vec<u8>| Metadata::of_library(code).map(|it| it.name);
        let own = self.around.server.persistence.functions.sources();
        let names: Vec<_> = own.iter().map(name).collect();
        let mut libraries = rdb::restore_functions(args.opt(2)?).ok()?;
        libraries.retain(|code| !names.contains(&name(code)));
        Some(libraries)
    }

    fn on_message(&mut self, args: &Args<'_>) -> Result<(), String> {
        let parts: Vec<&[u8]> = args.iter_from(2).collect();
        match Message::parse(&parts).map_err(|_| "Unknown SYNCSLOTS subcommand used")? {
            Message::Hint => {}
            Message::Alive => self.report(Message::Alive),
            message => {
                self.dispatch(0)?;
                // A source keeps the channel open after its grant. If it has restarted since, it accepts writes again.
                let is_grant = matches!(message, Message::StreamEnd | Message::Granted);
                if is_grant && sys::has_peer_closed(self.stream.as_raw_fd()) {
                    return Err(CLOSED.to_owned());
                }
                self.report(message);
            }
        }
        Ok(())
    }

    /// Sends the batches to their cores, and waits until at most `unapplied` bytes are left there.
    fn dispatch(&mut self, unapplied: usize) -> Result<(), String> {
        for shard in 0..self.batches.len() {
            if !self.batches[shard].is_empty() {
                let bytes = std::mem::take(&mut self.batches[shard]);
                self.send(shard, bytes, None);
            }
        }
        let Some(import) = &self.import else {
            return Ok(());
        };
        import.received(std::mem::take(&mut self.skipped), 0);
        import
            .await_applied(unapplied)
            .then_some(())
            .ok_or_else(|| STOPPED.to_owned())
    }

    fn send(&self, shard: usize, bytes: Vec<u8>, decoded: Option<Box<Restoring>>) {
        let transfer = self
            .import
            .clone()
            .expect("commands are kept only for an import");
        transfer.received(bytes.len(), bytes.len());
        let core = self.around.links.core(shard);
        core.mail(CoreMessage::Transfer(Order::Apply(Batch {
            transfer,
            bytes,
            decoded,
        })));
        core.wake_by_event();
    }
}

/// The first key of a command whose keys have no fixed position.
fn find_key<'a>(args: &Args<'a>) -> Option<&'a [u8]> {
    let command = admit::find(commands().for_effects(), args).ok()?;
    let places = routed_places(command.spec, args)?;
    places.first().map(|(place, _)| args.get(*place as usize))
}

/// Whether this is the FUNCTION RESTORE of a Redis source that has no libraries.
fn has_no_functions(args: &Args<'_>) -> bool {
    let libraries = || rdb::restore_functions(args.get(2));
    args.len() > 2 && args.is(0, "FUNCTION") && libraries().is_ok_and(|all| all.is_empty())
}
