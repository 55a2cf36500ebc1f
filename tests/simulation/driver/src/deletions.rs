//! Keys that are imported, or whose slot migrates key by key. Those that are deleted meanwhile must stay deleted, and the others must arrive.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::connection::Reply;
use crate::executor::{now, random};
use crate::health::Node;
use crate::workload::TAGS;
use crate::world::{Result, World};

const KEYS: usize = 12;

/// Whether each key must exist. A key is dropped when the outcome of a write is unknown.
#[derive(Default)]
pub struct Deletions(RefCell<BTreeMap<String, bool>>);

impl Deletions {
    pub async fn create(&self, world: &World, host: usize, tag: usize) {
        let prefix = format!("{{{}}}{}", TAGS[tag].0, now());
        let keys: Vec<_> = (0..KEYS).map(|n| format!("{prefix}:{n}")).collect();
        let command = format!("MSET {} 1", keys.join(" 1 "));
        if world.call(host, &command).await.is_ok() {
            self.0
                .borrow_mut()
                .extend(keys.into_iter().map(|key| (key, true)));
        }
    }

    /// Deletes about half of its keys among those that the source has listed.
    pub async fn delete_some(&self, world: &World, source: usize, listed: &[&str]) {
        for &key in listed {
            if self.0.borrow().get(key) != Some(&true) || random(|it| it.one_in(2)) {
                continue;
            }
            match world.call(source, &format!("DEL {key}")).await {
                Ok(_) => self.0.borrow_mut().insert(key.into(), false),
                Err(error) if error.contains(" with ") => continue, // refused
                Err(_) => self.0.borrow_mut().remove(key),
            };
        }
    }

    /// Deletes a few random keys, if the source still serves them.
    pub async fn delete_any(&self, world: &World, source: usize) {
        let keys: Vec<_> = self.0.borrow().keys().cloned().collect();
        let chosen = keys.iter().filter(|_| random(|it| it.one_in(4)));
        self.delete_some(
            world,
            source,
            &chosen.map(String::as_str).collect::<Vec<_>>(),
        )
        .await;
    }

    /// Ends a round, and checks the keys unless it may have lost writes.
    pub async fn check(&self, world: &World, cluster: &[Node], is_lossless: bool) -> Result {
        for (key, must_exist) in self.0.take().into_iter().filter(|_| is_lossless) {
            let tag = TAGS.iter().find(|it| key[1..].starts_with(it.0));
            let slot = tag.expect("the key has a tag").1;
            let owner = cluster.iter().find(|it| it.owns(slot));
            let host = owner.expect("the cluster has converged").host;
            let exists = async || world.call(host, &format!("EXISTS {key}")).await;
            match (world.eventually(exists).await, must_exist) {
                (Reply::Integer(1), true) | (Reply::Integer(0), false) => {}
                (_, true) => return Err(format!("the migration has lost {key}")),
                (_, false) => return Err(format!("the deleted key {key} has reappeared")),
            }
        }
        Ok(())
    }
}
