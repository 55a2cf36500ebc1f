//! Checks the state machine against a model of the files, in every order of a few failures and repairs.

use super::*;

const FULL: AppendFailure = AppendFailure {
    errno: libc::ENOSPC,
    has_visible_writes: true,
};

/// What an operator or a client can cause.
#[derive(Clone, Copy, Debug)]
enum Step {
    FillDisk,
    FreeSpace,
    Write(usize),
    /// Only this log retries, as when the other one's core is busy.
    Retry(usize),
    FailSync,
    BeginRewrite,
    EndRewrite,
    Restart,
}

const STEPS: [Step; 10] = [
    Step::FillDisk,
    Step::FreeSpace,
    Step::Write(0),
    Step::Write(1),
    Step::Retry(0),
    Step::Retry(1),
    Step::FailSync,
    Step::BeginRewrite,
    Step::EndRewrite,
    Step::Restart,
];

/// A server with two logs. It knows which of its files lack data, by their sequence numbers.
#[derive(Clone, Default)]
struct Server {
    state: State,
    now_ms: i64,
    is_disk_full: bool,
    lacks_files: bool,
    sequence: u32,
    /// The sequence to which each log could not append.
    unwritten: [Option<u32>; 2],
    /// The latest sequence whose fsync has failed.
    hole: Option<u32>,
    is_rewriting: bool,
}

impl Server {
    fn take(&mut self, step: Step) {
        match step {
            Step::FillDisk => self.is_disk_full = true,
            Step::FreeSpace => self.is_disk_full = false,
            // A write that was admitted just before another one failed still runs.
            Step::Write(log) if self.is_disk_full && !self.lacks_files => {
                self.unwritten[log] = Some(self.sequence);
                self.state
                    .apply(Event::AppendFailed(Appender::Log(log), FULL));
            }
            Step::Retry(log) => self.retry(log),
            Step::FailSync if !self.lacks_files => {
                self.hole = Some(self.sequence);
                self.state.apply(Event::SyncFailed(libc::EIO));
            }
            Step::BeginRewrite if !self.is_rewriting && !self.lacks_files => {
                self.is_rewriting = true;
                self.sequence += 1;
                self.state.apply(Event::FilesSwitched);
            }
            Step::EndRewrite if self.is_rewriting => self.end_rewrite(),
            Step::Restart => {
                *self = Server {
                    is_disk_full: self.is_disk_full,
                    lacks_files: self.is_disk_full,
                    ..Server::default()
                };
                if self.lacks_files {
                    self.state.apply(Event::StartedWithoutFiles);
                }
            }
            _ => {}
        }
    }

    fn retry(&mut self, log: usize) {
        if self.is_disk_full {
            return;
        }
        if std::mem::take(&mut self.lacks_files) {
            self.state.apply(Event::FilesCreated);
        }
        if self.unwritten[log].take().is_some() {
            self.state.apply(Event::AppendSucceeded(Appender::Log(log)));
        }
    }

    fn end_rewrite(&mut self) {
        self.is_rewriting = false;
        if self.is_disk_full {
            return self.state.apply(Event::RewriteFailed(self.now_ms));
        }
        self.hole.take_if(|sequence| *sequence < self.sequence);
        self.state.apply(Event::RewriteSucceeded);
    }

    /// Does what a server does by itself in one second.
    fn pass_second(&mut self) {
        self.now_ms += 1000;
        self.retry(0);
        self.retry(1);
        self.take(Step::EndRewrite);
        let waited_ms = self.now_ms - self.state.rewrite_failed_at_ms;
        if self.state.summary().needs_rewrite() && waited_ms >= self.state.rewrite_delay_ms(true) {
            self.take(Step::BeginRewrite);
        }
    }

    fn check(&self, history: &[Step]) {
        let lacks_data = self.hole.is_some() || self.unwritten.iter().any(Option::is_some);
        let refuses_writes = self.state.summary().error().is_some();
        assert_eq!(
            refuses_writes,
            lacks_data || self.lacks_files,
            "{history:?}"
        );
        assert_eq!(self.state.loss().is_some(), lacks_data, "{history:?}");
        let mut repaired = self.clone();
        repaired.take(Step::FreeSpace);
        (0..4).for_each(|_| repaired.pass_second());
        assert_eq!(repaired.state.summary().error(), None, "{history:?}");
    }

    fn explore(&self, history: &mut Vec<Step>, depth: usize) {
        self.check(history);
        for step in STEPS.into_iter().filter(|_| depth > 0) {
            let mut next = self.clone();
            next.take(step);
            history.push(step);
            next.explore(history, depth - 1);
            history.pop();
        }
    }
}

#[test]
fn in_every_order_writes_are_refused_while_data_is_missing_and_resume_soon_after_space_is_freed() {
    Server::default().explore(&mut Vec::new(), 5);
    // The same on a full disk, after so many failed rewrites that the backoff is at its limit.
    let mut server = Server::default();
    server.take(Step::FillDisk);
    for _ in 0..100 {
        server.take(Step::BeginRewrite);
        server.take(Step::EndRewrite);
    }
    server.explore(&mut Vec::new(), 5);
}

#[test]
fn the_delay_of_automatic_rewrites_grows_only_while_it_keeps_no_write_waiting() {
    let health = Health::default();
    let delay_s =
        |is_complete| (0..).find(|seconds| health.may_rewrite(seconds * 1000, is_complete));
    let delays: Vec<i64> = (0..10)
        .map(|_| {
            health.report(Event::RewriteFailed(0));
            delay_s(true).unwrap()
        })
        .collect();
    assert_eq!(delays, [5, 5, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
    assert_eq!(delay_s(false), Some(2));
    health.report(Event::AppendFailed(Appender::Journal, FULL));
    assert_eq!(delay_s(true), Some(60));
    health.report(Event::SyncFailed(libc::EIO));
    assert_eq!(delay_s(true), Some(2));
    health.report(Event::RewriteAborted);
    assert_eq!(delay_s(true), Some(0));
}

#[test]
fn freed_space_ends_the_delay_of_rewrites_unless_a_failed_rewrite_has_freed_it() {
    let append_failed = Event::AppendFailed(Appender::Log(0), FULL);
    let switched = Event::FilesSwitched;
    let failed = Event::RewriteFailed(0);
    let cases: [(&[Event], bool); 6] = [
        (&[append_failed], true),
        (&[append_failed, switched, append_failed, failed], true),
        (&[switched, append_failed, failed, switched, failed], true),
        (&[switched, append_failed, failed, failed], true),
        (&[switched, append_failed, failed], false),
        (&[switched, append_failed, failed, append_failed], false),
    ];
    for (events, ends_delay) in cases {
        let health = Health::default();
        for event in [failed; 10].iter().chain(events) {
            health.report(*event);
        }
        health.report(Event::AppendSucceeded(Appender::Log(0)));
        assert_eq!(health.may_rewrite(1000, true), ends_delay, "{events:?}");
    }
}

#[test]
fn reports_about_logs_that_have_ended_refuse_no_write() {
    let health = Health::default();
    health.report(Event::AppendFailed(Appender::Log(3), FULL));
    health.report(Event::TurnedOff);
    health.report(Event::SyncFailed(libc::EIO));
    health.report(Event::AppendFailed(Appender::Journal, FULL));
    assert_eq!(health.summary().error(), None);
    health.report(Event::FilesSwitched);
    health.report(Event::SyncFailed(libc::EIO));
    assert_eq!(health.summary().error(), Some(libc::EIO));
}

#[test]
fn a_first_base_that_does_not_fit_refuses_writes_but_loses_none() {
    let health = Health::default();
    health.report(Event::StartedWithoutBase);
    for end in [Event::RewriteFailed(0), Event::RewriteSucceeded] {
        health.report(Event::FilesSwitched);
        assert!(health.summary().has_lacked_room_since_startup());
        assert_eq!(health.loss(), None);
        health.report(end);
    }
    assert_eq!(health.summary().error(), None);
}
