//! What a Sentinel process answers itself: SENTINEL, INFO, ROLE and PUBLISH. A reply that reveals a vote waits for the file.

use slotwise_dispatch::admit;
use slotwise_dispatch::client::{Client, Step};
use slotwise_dispatch::table::commands;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_sentinel::Sentinel;

use super::file::SentinelFile;
use super::port::{Port, Service};

/// The state machine and its file.
pub(super) struct Monitor {
    pub sentinel: Sentinel,
    pub file: SentinelFile,
    /// The last attempt to save the file has failed.
    pub unsaved: bool,
}

impl Monitor {
    /// Writes the file. False when that fails; then it is tried again with each turn.
    pub fn save(&mut self, port: &Port) -> bool {
        let outcome = self.file.save(&self.sentinel, &port.config, &port.users);
        match &outcome {
            Ok(()) => {
                log::info!("Sentinel new configuration saved on disk");
                self.sentinel.saved();
            }
            Err(error) if !self.unsaved => log::warn!(
                "WARNING: Sentinel was not able to save the new configuration on disk!!!: {error}. Until it can, this \
                 Sentinel takes no part in elections."
            ),
            Err(_) => {}
        }
        self.unsaved = outcome.is_err();
        !self.unsaved
    }
}

impl Service for Monitor {
    fn must_wait(&mut self, port: &Port, client: &Client, args: &Args<'_>) -> bool {
        admit::find(commands(), args).is_ok_and(|command| {
            command.parent == Some("SENTINEL")
                && port.admit(command, client, args).is_ok()
                && self.sentinel.awaits_lookup(args)
        })
    }

    fn run(
        &mut self,
        port: &Port,
        client: &mut Client,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Step, ErrorReply> {
        let (command, now) = (admit::find(commands(), args)?, port.now.unix_ms);
        port.admit(command, client, args)?;
        port.count(command, client);
        match command.parent.unwrap_or(command.spec.name) {
            "SENTINEL" => self.sentinel.command(args, reply, now)?,
            "INFO" => port.info(args, &self.sentinel.info(now), reply),
            "ROLE" => self.sentinel.role(reply),
            "PUBLISH" => self.sentinel.publish(args, reply, now)?,
            _ => return port.run_handler(command, client, args, reply),
        }
        Ok(Step::Done)
    }

    /// A vote or an epoch is told only when it has been saved, so that a crash cannot undo it.
    fn confirm(&mut self, port: &Port, args: &Args<'_>) -> Result<(), ErrorReply> {
        // A repeated request changes nothing, but would reveal the vote whose save has failed.
        let tells_vote = args.len() == 6
            && args.get(5) != b"*"
            && (args.is(1, "is-master-down-by-addr") || args.is(1, "is-primary-down-by-addr"));
        let must_save = self.sentinel.must_save() || self.unsaved && tells_vote;
        if must_save && !self.save(port) {
            return Err(ErrorReply::SENTINEL_SAVE_FAILED);
        }
        match &self.file.settings_error {
            Some(reason) if must_save && args.len() == 2 && args.is(1, "flushconfig") => {
                Err(ErrorReply::sentinel_settings_not_saved(reason))
            }
            _ => Ok(()),
        }
    }
}
