//! Loads keys from a file while the server starts: batches of keys arrive as messages and are decoded on the core that owns
//! them.
//!
//! Until all cores have stored their last batch, commands that need the data are answered with LOADING, nothing expires and
//! nothing is evicted.

use slotwise_shard::Shard;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_store::persistence::flow::Shipment;
use slotwise_store::persistence::load::LoadError;
use slotwise_store::persistence::loading::Load;
use slotwise_store::persistence::rdb::{Content, Limits};

use crate::context::Context;
use crate::core::Core;

impl Context {
    /// Derives this core's restrictions from the load in progress. Messages only say when to do so, because those of different senders
    /// may arrive in any order.
    pub fn update_loading_restrictions(&mut self) {
        let load = self.server.persistence.loading.current();
        self.restrictions.loading_beside = load == Some(Load::AsyncFullSync);
        self.restrictions.loading = load.is_some() && !self.restrictions.loading_beside;
        self.update_unsynced();
        self.refresh_home();
        if !self.restrictions.loading {
            self.tiers.end_shortage(); // the sweeps so far have not seen the new data
            self.due_tasks.append(&mut self.tasks_after_loading);
        }
    }

    /// Tells all cores that a load has begun or ended, and wakes the control core, where a role change may be waiting.
    pub fn announce_loading(&mut self) {
        self.update_loading_restrictions();
        self.send_to_others(|| CoreMessage::LoadingChanged);
        self.links.control().wake_by_event();
    }
}

impl Core {
    /// The same, and answers the requests that wait here if a load has begun.
    pub(crate) fn announce_loading(&mut self) {
        self.cx.announce_loading();
        self.on_loading_changed();
    }

    /// A load has begun or ended.
    pub(crate) fn on_loading_changed(&mut self) {
        self.cx.update_loading_restrictions();
        if self.cx.restrictions.loading {
            self.abandon_stalled();
        } else {
            self.cx.links.control().wake_by_event(); // startup does not tell it
            self.resume_deferred_writes();
        }
    }
}

/// A request came while this core still answers LOADING: checks whether loading has ended. Another core may have served the
/// client already, and the message that says so may still be on its way here.
#[cold]
pub fn check_loading(cx: &mut Context) {
    cx.update_loading_restrictions();
}

/// Stores a batch of loaded keys.
pub fn load_keys(cx: &Context, shard: &mut Shard, shipment: Shipment) {
    let Shipment {
        keys,
        report,
        bytes,
        flow,
        apart,
    } = shipment;
    assert!(
        apart || cx.server.persistence.loading.current() == Some(Load::Startup),
        "only startup loads keys into the live data set"
    );
    let limits = Limits::of(&cx.config);
    let mut empty = 0;
    let outcome = keys.into_iter().try_for_each(|mut loaded| {
        if let Content::Raw(raw) = &loaded.content {
            loaded.content = raw
                .decode(&limits)
                .map_err(|problem| LoadError::Content(Default::default(), problem))?;
        }
        if matches!(loaded.content, Content::Empty) {
            let key = match cx.config.hide_user_data_from_log {
                true => "*redacted*".into(),
                false => String::from_utf8_lossy(&loaded.key),
            };
            log::info!("rdbLoadObject skipping empty key: {key}");
            empty += 1;
            return Ok(());
        }
        if shard.has_tiers() {
            cx.publish_memory();
        }
        match apart {
            true => shard.load_staged(loaded),
            false => shard.load(loaded, false),
        }
    });
    match (report, &mut shard.staged) {
        (Some(report), Some(staged)) if apart => {
            staged.extend_catalog(&report.catalog);
            staged.extend_intents(&report.intents);
        }
        (Some(report), _) if !apart => {
            shard.load_catalog(&report.catalog);
            shard.keyspace.extend_intents(&report.intents);
        }
        _ => {}
    }
    flow.taken_in(bytes, empty, outcome);
}
