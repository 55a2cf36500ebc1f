//! Decides whether a change of the users has revoked a client's subscriptions or its MONITOR.
//!
//! Those commands are checked once, and then deliver data for as long as the connection lasts. The connection may log in as another
//! user meanwhile, so it remembers which user has sent each of them. The caller closes the connection if they are revoked.

use std::sync::Arc;

use slotwise_shard::acl::{User, Users};
use slotwise_shard::pubsub::Topic;

use super::client::Client;
use super::permit;

/// Whether the client has a subscription or a MONITOR that it may no longer have. The client must have taken over `users` already,
/// and `before` is its user as it was until then.
pub fn is_revoked(client: &Client, before: &Arc<User>, users: &Users) -> bool {
    // The permission must hold for the user that has sent the command, and must not be taken from the client's present user.
    let is_lost = |sender: &Arc<User>, is_allowed: &dyn Fn(&User) -> bool| {
        let has_lost = |then: &Arc<User>, now: &Arc<User>| {
            !Arc::ptr_eq(then, now) && !is_allowed(now) && is_allowed(then)
        };
        !client.authenticated
            || sender
                .current_in(users)
                .is_none_or(|now| has_lost(sender, now))
            || !sender.is_same(before) && has_lost(before, &client.user)
    };
    let has_lost_topic = |topic| {
        let subscriptions = client.subscriptions.as_ref();
        let Some(subscriptions) = subscriptions.filter(|all| all.count(topic) > 0) else {
            return false;
        };
        let command_name = subscribe_command(topic);
        let command = permit::declared_command(command_name).expect("the client has run it");
        subscriptions.with_users(topic).any(|(name, sender)| {
            is_lost(sender, &|user| {
                permit::allows(user, command, &[command_name, name])
            })
        })
    };
    let has_lost_monitor = |sender| is_lost(sender, &|user| permit::may_run(user, &[b"MONITOR"]));
    Topic::ALL.into_iter().any(has_lost_topic)
        || client.monitor_user.as_ref().is_some_and(has_lost_monitor)
}

/// The command that subscribes to a topic.
fn subscribe_command(topic: Topic) -> &'static [u8] {
    match topic {
        Topic::Channel => b"SUBSCRIBE",
        Topic::Pattern => b"PSUBSCRIBE",
        Topic::Shard => b"SSUBSCRIBE",
    }
}
