//! Changes of users: made here, one after the other, and in force on every core before the client reads OK.

use std::sync::Arc;

use slotwise_dispatch::table::catalog;
use slotwise_foundation::config::{ChannelDefault, Config};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::control_message::AclChange;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk};

use super::config_files::{ConfigSources, reloaded_users, save_users};
use super::core::Control;

/// Whether new users may use all channels.
pub(super) fn all_channels(config: &Config) -> bool {
    config.acl_pubsub_default == ChannelDefault::All
}

/// Carries out a change. Returns the users that are in force afterwards, and the answer for the client.
pub(super) fn changed_users(
    users: &Users,
    config: &Config,
    sources: &ConfigSources,
    change: AclChange,
) -> Result<(Users, CoreAnswer), ErrorReply> {
    let all_channels = all_channels(config);
    let changed = match change {
        AclChange::SetUser { name, rules } => {
            users.with_rules(&name, &rules, all_channels, catalog())?
        }
        AclChange::SetRole { name, rules } => {
            users.with_role_rules(&name, &rules, all_channels, catalog())?
        }
        AclChange::DelUser(names) => {
            let (users, removed) = users.without(&names);
            return Ok((users, CoreAnswer::Count(removed)));
        }
        AclChange::DelRole(names) => {
            let (users, removed) = users.without_roles(&names)?;
            return Ok((users, CoreAnswer::Count(removed)));
        }
        AclChange::Load => {
            let path = config.aclfile.as_ref().ok_or(ErrorReply::NO_ACL_FILE)?;
            reloaded_users(users, config, path).map_err(|errors| ErrorReply::acl_file(&errors))?
        }
        AclChange::Save => {
            save_users(sources, config, users)?;
            users.clone()
        }
    };
    Ok((changed, CoreAnswer::Done))
}

/// Whether a change reads a file or visits every user, which must not delay the control core.
pub(super) fn is_slow(change: &AclChange) -> bool {
    !matches!(change, AclChange::SetUser { .. } | AclChange::DelUser(_))
}

impl Control {
    /// Changes the users as a client asks. `from` is the client's core and ticket, `asker` its id.
    pub(super) fn change_users(&mut self, from: (u16, u64), change: AclChange, asker: u64) {
        if self.group_users.is_some() {
            return self.change_group_users(from, change, asker);
        }
        let users = self.cx.users.clone();
        let config = self.cx.config.clone();
        let sources = self.admin.sources();
        if change == AclChange::Save {
            let save = move || {
                save_users(&sources, &config, &users).map_err(|error| error.as_bytes().to_vec())
            };
            self.admin.save(&self.cx, from, save);
        } else if is_slow(&change) {
            let job = move || changed_users(&users, &config, &sources, change);
            self.admin.offload(&self.cx, job, move |control, outcome| {
                control.commit_users(from, asker, outcome)
            });
        } else {
            let outcome = changed_users(&users, &config, &sources, change);
            self.commit_users(from, asker, outcome);
        }
    }

    fn commit_users(
        &mut self,
        from: (u16, u64),
        asker: u64,
        outcome: Result<(Users, CoreAnswer), ErrorReply>,
    ) {
        match outcome {
            Ok((users, answer)) => {
                let round = self.put_users_in_force(users, asker);
                self.cx.answer_after(round, from, answer);
            }
            Err(error) => {
                let text = error.as_bytes().to_vec();
                self.cx.answer(from.0, from.1, CoreAnswer::Failed(text));
            }
        }
    }

    /// Gives new users to all parts of the server. `asker` is the client that has changed them, or 0. Returns the number of the
    /// broadcast to the cores.
    pub(super) fn put_users_in_force(&mut self, users: Users, asker: u64) -> u64 {
        self.cx.users = Arc::new(users);
        self.update_window();
        let users = self.cx.users.clone();
        let round = self.cx.ask_all(CoreAsk::SetUsers { users, asker }, None);
        self.replication.apply_users(&self.cx);
        round
    }

    /// Takes over a changed `requirepass`. The cores get the new users before the new configuration. Like all directives, it does not
    /// reach the other members of a group.
    pub(super) fn take_required_password(&mut self) {
        let users = Users::clone(&self.cx.users);
        let users = users.with_default_password(&self.cx.config.requirepass, catalog());
        self.put_users_in_force(users, 0);
    }
}
