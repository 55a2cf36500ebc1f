//! Runs changes of the configuration and of the users one at a time, with their blocking steps on a worker.

use std::collections::VecDeque;
use std::sync::Arc;

use slotwise_foundation::base::pool::{Pending, Pool};
use slotwise_foundation::config::Config;
use slotwise_shard::mesh::message::{CoreAnswer, CoreMessage};

use super::config_files::{ConfigSources, SavedRole};
use super::context::Context;
use super::core::Control;
use super::title::ProcessTitle;

/// A part of a change that runs on the control core.
type Step = Box<dyn FnOnce(&mut Control) + Send>;

/// The CONFIG and ACL commands in progress.
pub(super) struct Admin {
    sources: Arc<ConfigSources>,
    saved_role: Arc<SavedRole>,
    title: Option<ProcessTitle>,
    worker: Pool,
    /// The next step of the change that waits for the worker.
    running: Option<Pending<Step>>,
    /// The first steps of later changes.
    queued: VecDeque<Step>,
}

impl Admin {
    pub fn new(sources: Arc<ConfigSources>, config: &Config, title: Option<ProcessTitle>) -> Self {
        Admin {
            sources,
            saved_role: Arc::new(SavedRole::new(config)),
            title,
            worker: Pool::serial("admin"),
            running: None,
            queued: VecDeque::new(),
        }
    }

    /// Where the configuration came from.
    pub fn sources(&self) -> Arc<ConfigSources> {
        self.sources.clone()
    }

    /// The role that the configuration file has.
    pub fn saved_role(&self) -> Arc<SavedRole> {
        self.saved_role.clone()
    }

    pub fn update_title(&mut self, config: &Config) {
        if let Some(title) = &mut self.title {
            title.show(config);
        }
    }

    /// Queues a change behind all earlier ones.
    pub fn enqueue(&mut self, change: impl FnOnce(&mut Control) + Send + 'static) {
        self.queued.push_back(Box::new(change));
    }

    /// Suspends the current change while the worker runs `job`, and continues it with `then`.
    pub fn offload<T: Send + 'static>(
        &mut self,
        cx: &Context,
        job: impl FnOnce() -> T + Send + 'static,
        then: impl FnOnce(&mut Control, T) + Send + 'static,
    ) {
        assert!(self.running.is_none(), "one change runs at a time");
        self.running = Some(self.worker.compute(move || -> Step {
            let result = job();
            Box::new(move |control| then(control, result))
        }));
        let waker = cx.waker.clone();
        self.worker.submit(move || waker.wake());
    }

    /// Answers a client with the result of a job that only writes files. Changes without blocking steps do not wait for it.
    pub fn save(
        &self,
        cx: &Context,
        (core, ticket): (u16, u64),
        job: impl FnOnce() -> Result<(), Vec<u8>> + Send + 'static,
    ) {
        let links = cx.links.clone();
        self.worker.submit(move || {
            let answer = job().map_or_else(CoreAnswer::Failed, |()| CoreAnswer::Done);
            let core = links.core(core.into());
            core.mail(CoreMessage::Answer { ticket, answer });
            core.wake_by_event();
        });
    }

    /// The step that can run now, if any.
    pub fn next_step(&mut self) -> Option<Step> {
        let Some(running) = &self.running else {
            return self.queued.pop_front();
        };
        let step = running.take()?;
        self.running = None;
        Some(step)
    }

    /// Blocks until the files that are being written are complete. For shutdown only.
    pub fn flush(&self) {
        self.worker.flush();
    }
}
