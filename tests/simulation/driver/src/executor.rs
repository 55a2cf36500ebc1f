//! Runs the driver's futures as one simulated thread. Whenever that thread wakes, all of them are polled.

use std::cell::Cell;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

use kernel::random::Random;
use kernel::scheduler::{RUN, park, unpark};
use kernel::shared::permit;
use kernel::{DRIVER, NEVER, Time, with};

use crate::world::World;

pub type Task<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// The bit of the driver's permit that SIGCHLD sets.
const CHILD_EXITED: u32 = RUN << 1;
/// Real time after which a server counts as hung.
const WATCHDOG: libc::timespec = libc::timespec {
    tv_sec: 300,
    tv_nsec: 0,
};

thread_local! {
    static NEXT_DEADLINE: Cell<Time> = const { Cell::new(NEVER) };
}

pub fn run(world: &World, future: impl Future<Output = ()>) {
    extern "C" fn on_child_exit(_: i32) {
        permit(DRIVER).fetch_or(CHILD_EXITED, SeqCst);
    }
    // SAFETY: the handler only changes an atomic.
    unsafe { libc::signal(libc::SIGCHLD, on_child_exit as *const () as usize) };
    let mut future = pin!(future);
    while future
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_pending()
    {
        let next = with(|kernel| kernel.next_thread(NEXT_DEADLINE.replace(NEVER)));
        if next != DRIVER {
            unpark(next);
            await_permit(world);
        }
    }
}

/// A process that exits cannot pass control on, so the driver then takes it.
fn await_permit(world: &World) {
    loop {
        match park(DRIVER, Some(&WATCHDOG)) {
            0 => world.fail(
                "a server loops without system calls, or blocks in one that is not simulated",
            ),
            bits if bits & RUN != 0 => return,
            _ => {}
        }
        if world.consoles.iter().any(|it| it.reap().is_some()) {
            return with(|kernel| kernel.make_current(DRIVER));
        }
        for machine in &world.machines {
            if let Some(status) = machine.reap() {
                with(|kernel| kernel.make_current(DRIVER));
                if !status.success() || !machine.is_stopping.get() {
                    world.fail(&format!("node {} ended with {status}", machine.host));
                }
                return;
            }
        }
    }
}

pub fn now() -> Time {
    with(|kernel| kernel.now)
}

pub fn random<T>(choose: impl FnOnce(&mut Random) -> T) -> T {
    with(|kernel| choose(&mut kernel.random))
}

/// Waits until `attempt` returns a value or the deadline passes.
pub async fn until<T>(deadline: Time, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    poll_fn(|_| match attempt() {
        None if now() < deadline => {
            NEXT_DEADLINE.set(NEXT_DEADLINE.get().min(deadline));
            Poll::Pending
        }
        result => Poll::Ready(result),
    })
    .await
}

/// Sleeps for a random time.
pub async fn sleep(duration: Range<Time>) {
    until(now() + random(|it| it.range(duration)), || None::<()>).await;
}

/// Runs tasks concurrently. They are polled in order, so each sees at once what earlier ones have changed.
pub async fn join(mut tasks: Vec<Task<'_>>) {
    poll_fn(|context| {
        tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
        if tasks.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
