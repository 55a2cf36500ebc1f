//! Loads keys from a file while the server starts: batches of keys arrive as messages and are decoded on the core that owns
//! them.
//!
//! Until all cores have stored their last batch, commands that need the data are answered with LOADING, nothing expires and
//! nothing is evicted.

use std::sync::atomic::Ordering::Relaxed;

use crate::mesh::message::CoreMessage;
use crate::persistence::flow::Shipment;
use crate::persistence::load::LoadError;
use crate::persistence::rdb::{Content, Limits};
use crate::shard::Shard;

use crate::engine::context::Context;
use crate::engine::core::Core;

impl Core {
    /// Makes all cores answer LOADING.
    pub(crate) fn announce_loading(&mut self, beside: bool) {
        self.refuse_while_loading(beside);
        self.cx.send_to_others(|| CoreMessage::Loading { beside });
    }
}

/// All cores have their keys: accepts commands again.
pub fn loading_ended(cx: &mut Context) {
    cx.gates.loading = false;
    cx.gates.loading_beside = false;
    cx.update_expiry_mode();
}

/// Ends the LOADING answers on all cores.
pub fn announce_loaded(cx: &mut Context) {
    loading_ended(cx);
    cx.send_to_others(|| CoreMessage::Loaded);
}

/// A request came while this core still answers LOADING: checks whether loading has ended. Another core may have served the
/// client already, and the message that says so may still be on its way here.
#[cold]
pub fn check_loading(cx: &mut Context) {
    if !cx.observatory.snapshots.loading.load(Relaxed) {
        cx.gates.loading = false;
        cx.update_expiry_mode();
    }
}

/// Stores a batch of loaded keys.
pub fn load_keys(cx: &Context, shard: &mut Shard, shipment: Shipment) {
    let Shipment {
        keys,
        bytes,
        flow,
        apart,
    } = shipment;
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
        match apart {
            true => shard.take_in_apart(loaded),
            false => shard.take_in(loaded, false),
        }
    });
    flow.taken_in(bytes, empty, outcome);
}
