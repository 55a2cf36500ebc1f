//! Changes of users: made here, one after the other, and in force on every core before the client reads OK.

use std::sync::Arc;

use crate::acl::Users;
use crate::base::{sys, words};
use crate::command::table::catalog;
use crate::config::{ChannelDefault, Config};
use crate::mesh::control_message::AclChange;
use crate::mesh::message::{CoreAnswer, CoreAsk};
use crate::resp::ErrorReply;

use super::context::Context;
use super::core::Control;

/// Whether new users may use all channels.
pub fn all_channels(config: &Config) -> bool {
    config.acl_pubsub_default == ChannelDefault::All
}

/// The users that `aclfile` holds, in place of `users`.
///
/// # Errors
/// All that is wrong with the file, in one line.
pub fn load_users(users: &Users, config: &Config) -> Result<Users, String> {
    let Some(path) = &config.aclfile else {
        return Ok(users.clone());
    };
    let shown = path.display().to_string();
    let text = std::fs::read(path)
        .map_err(|error| format!("Error loading ACLs, opening file '{shown}': {error}"))?;
    let text = words::text_of(&text)
        .map_err(|reason| format!("Error loading ACLs from '{shown}': {reason}"))?;
    users.loaded(&text, &shown, all_channels(config), catalog())
}

impl Control {
    /// Changes the users as a client asks. `from` is the client's core and ticket, `asker` its id.
    pub(super) fn change_users(&mut self, from: (u16, u64), change: AclChange, asker: u64) {
        let outcome = match change {
            AclChange::SetUser { name, rules } => self
                .cx
                .users
                .with_rules(&name, &rules, all_channels(&self.cx.config), catalog())
                .map(|users| (users, CoreAnswer::Done))
                .map_err(ErrorReply::from),
            AclChange::DelUser(names) => {
                let (users, removed) = self.cx.users.without(&names);
                Ok((users, CoreAnswer::Count(removed)))
            }
            AclChange::Load => {
                let (users, config) = (self.cx.users.clone(), self.cx.config.clone());
                let load = move || {
                    load_users(&users, &config)
                        .map(|users| (users, CoreAnswer::Done))
                        .map_err(|errors| ErrorReply::acl_file(&errors))
                };
                return self.admin.offload(&self.cx, load, move |control, outcome| {
                    control.commit_users(from, asker, outcome)
                });
            }
            AclChange::Save => {
                let (users, config) = (self.cx.users.clone(), self.cx.config.clone());
                let save =
                    move || save_users(&users, &config).map_err(|error| error.as_bytes().to_vec());
                return self.admin.save(&self.cx, from, save);
            }
        };
        self.commit_users(from, asker, outcome);
    }

    fn commit_users(
        &mut self,
        from: (u16, u64),
        asker: u64,
        outcome: Result<(Users, CoreAnswer), ErrorReply>,
    ) {
        match outcome {
            Ok((users, answer)) => {
                self.cx.users = Arc::new(users);
                self.update_window();
                let users = self.cx.users.clone();
                self.cx
                    .ask_all_then(CoreAsk::SetUsers { users, asker }, Some(from), answer);
                self.replication.apply_users(&self.cx);
            }
            Err(error) => {
                let text = error.as_bytes().to_vec();
                self.cx.answer(from.0, from.1, CoreAnswer::Failed(text));
            }
        }
    }

    /// Takes over a changed `requirepass`. The cores get the new users before the new configuration.
    pub(super) fn take_required_password(&mut self) {
        let users = Users::clone(&self.cx.users);
        let users = users.with_default_password(&self.cx.config.requirepass, catalog());
        self.cx.users = Arc::new(users);
        self.update_window();
        let ask = CoreAsk::SetUsers {
            users: self.cx.users.clone(),
            asker: 0,
        };
        self.cx.ask_all_then(ask, None, CoreAnswer::Done);
        self.replication.apply_users(&self.cx);
    }
}

fn save_users(users: &Users, config: &Config) -> Result<(), ErrorReply> {
    let path = config.aclfile.as_ref().ok_or(ErrorReply::NO_ACL_FILE)?;
    sys::replace_file(path, &users.text()).map_err(|error| {
        log::warn!("Writing the ACL file '{}': {error}", path.display());
        ErrorReply::ACL_SAVE_FAILED
    })
}

/// The `user` lines of the configuration file: none when users have a file of their own.
pub(super) fn user_lines(cx: &Context) -> Vec<Vec<u8>> {
    match cx.config.aclfile {
        Some(_) => Vec::new(),
        None => cx.users.config_lines(&cx.config.requirepass, catalog()),
    }
}
