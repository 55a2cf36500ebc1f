//! ACL SAVE in a group, and the file that remembers which changes this member has saved (`cluster/users/file.rs`).
//!
//! The primary saves its own users first, and then orders the other members to save theirs. A replica saves only its own.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use slotwise_cluster::NodeId;
use slotwise_cluster::users::{Configured, Name, SaveProgress, SavedChanges, Stamp};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::message::CoreAnswer;

use super::GroupUsers;
use crate::admin::Admin;
use crate::config_files::save_users;
use crate::context::Context;
use crate::core::Control;
use crate::users::all_channels;

/// The users that this member's files define.
pub(crate) struct Files {
    users: Arc<Users>,
    digests: BTreeMap<Name, Configured>,
}

impl Files {
    /// It visits every user, so it is for the worker.
    pub fn of(users: &Users, config: &Config) -> Self {
        Files {
            users: Arc::new(users.clone()),
            digests: users.definition_digests(all_channels(config)),
        }
    }
}

/// The reply to an ACL SAVE that waits for the other members.
pub(super) struct SaveReply {
    to: (u16, u64),
    order: Stamp,
    ordered_ms: i64,
}

/// The file is in the directory of nodes.conf.
fn path(config: &Config) -> PathBuf {
    format!("{}.users", config.cluster_config_file).into()
}

/// Reads the file at startup. A member can do without it, since the others have the same changes.
pub(super) fn read_saved_changes(config: &Config) -> Option<SavedChanges> {
    let path = path(config);
    let parsed = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
        Ok(bytes) => SavedChanges::parse(&bytes).map_err(str::to_owned),
    };
    let warn = |reason: &String| {
        let path = path.display();
        log::warn!("Ignoring {path}: {reason}. ACL SAVE writes it again.");
    };
    parsed.inspect_err(warn).ok()
}

/// A member for an operator.
fn describe(cx: &Context, node: NodeId) -> String {
    let view = cx.server.group.view();
    let mut members = view.iter().flat_map(|view| &view.members);
    let member = members.find(|member| member.id == Some(node));
    member.map_or_else(|| node.to_string(), |member| member.address.to_string())
}

impl Control {
    /// ACL SAVE of a client.
    pub(super) fn save_group_users(&mut self, to: (u16, u64)) {
        self.write_acl_file(move |control, outcome| {
            let files = match outcome {
                Ok(files) => files,
                Err(error) => {
                    let answer = CoreAnswer::Failed(error.as_bytes().to_vec());
                    return control.cx.answer(to.0, to.1, answer);
                }
            };
            let (group, bus, _) = control.member_parts();
            let standing = bus.standing();
            let order = (standing.is_leading).then(|| group.exchange.order_save(&standing));
            control.note_saved_users(files, move |control| match order {
                Some(order) => control.member_parts().0.save_replies.push(SaveReply {
                    to,
                    order,
                    ordered_ms: steady_ms(),
                }),
                None => control.cx.answer(to.0, to.1, CoreAnswer::Done),
            });
        });
    }

    /// ACL SAVE of the primary, on another member.
    fn obey_save_order(&mut self, order: Stamp) {
        self.write_acl_file(move |control, outcome| match outcome {
            Ok(files) => control.note_saved_users(files, move |control| {
                control.member_parts().0.exchange.end_save(order, None)
            }),
            Err(error) => {
                let text = String::from_utf8_lossy(error.as_bytes());
                let reason = text.strip_prefix("ERR ").unwrap_or(&text).to_owned();
                log::warn!("The primary has saved its users, but this member cannot: {reason}");
                (control.member_parts().0.exchange).end_save(order, Some(reason));
            }
        });
    }

    /// No change is merged meanwhile, so that the ledger sees the file as it was written.
    fn write_acl_file(
        &mut self,
        then: impl FnOnce(&mut Control, Result<Files, ErrorReply>) + Send + 'static,
    ) {
        let sources = self.admin.sources();
        let config = self.cx.config.clone();
        let users = self.cx.users.clone();
        let job =
            move || save_users(&sources, &config, &users).map(|()| Files::of(&users, &config));
        self.admin.offload(&self.cx, job, then);
    }

    /// Takes note that the users have been written to this member's files, and continues with `then` when that is on disk too.
    pub(crate) fn note_saved_users(
        &mut self,
        files: Files,
        then: impl FnOnce(&mut Control) + Send + 'static,
    ) {
        let (group, _, cx) = self.member_parts();
        group.replace_files(files);
        let saved = group.exchange.saved_changes();
        let path = path(&cx.config);
        let job = move || {
            if let Err(error) = sys::replace_file(&path, &saved.to_bytes()) {
                log::warn!(
                    "Can't write {}: {error}. If a member has missed this save, save the users on it before all members restart.",
                    path.display()
                );
            }
        };
        self.admin.offload(&self.cx, job, |control, ()| {
            then(control);
            control.member_parts().0.due_ms = 0;
        });
    }
}

impl GroupUsers {
    pub(super) fn replace_files(&mut self, files: Files) {
        self.files = files.users;
        self.exchange.ledger.replace_files(files.digests);
        self.due_ms = 0;
    }

    /// Queues the save that the primary has ordered, if there is one.
    pub(super) fn begin_ordered_save(&mut self, cx: &Context, admin: &mut Admin) {
        if let Some(order) = self.exchange.begin_save() {
            admin.enqueue(move |control| control.obey_save_order(order));
            cx.waker.wake();
        }
    }

    /// Answers each ACL SAVE with which all running members have dealt.
    pub(super) fn send_save_replies(&mut self, cx: &Context, now_ms: i64) {
        self.save_replies.retain(|reply| {
            let is_late = now_ms - reply.ordered_ms >= cx.config.cluster_node_timeout_ms;
            let failure = |node, reason: &str| {
                let error = ErrorReply::group_users_unsaved(&describe(cx, node), reason);
                CoreAnswer::Failed(error.as_bytes().to_vec())
            };
            let answer = match self.exchange.save_progress(reply.order, now_ms) {
                SaveProgress::Done => CoreAnswer::Done,
                SaveProgress::Failed(node, reason) => failure(node, &reason),
                SaveProgress::Waiting(node) if is_late => {
                    failure(node, "it has not finished in time. Check its disk")
                }
                SaveProgress::Waiting(_) => return true,
            };
            cx.answer(reply.to.0, reply.to.1, answer);
            false
        });
    }
}
