//! The ring of the engine simulator. Like io_uring, it starts sends and wake-ups only when they are submitted.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::ptr::NonNull;
use std::time::Duration;

use slotwise_foundation::base::sim_scheduler::{self, State};
use slotwise_foundation::base::sim_sockets::Sync;

use super::completion::{Completion, Operation, Received};
use super::outgoing::Outgoing;
use super::wake::{self, WakeHandle};

/// A send that has not completed.
struct Send {
    fd: RawFd,
    token: u64,
    sent: usize,
    is_patient: bool,
}

/// One core's ring.
pub struct Ring {
    handle: WakeHandle,
    actor: usize,
    /// Multishot receives and single waits for input, by token.
    readers: BTreeMap<u64, (RawFd, Operation)>,
    /// The receives among them that end after one buffer, with the most bytes for it.
    single_receives: BTreeMap<u64, usize>,
    sends: Vec<Send>,
    sending: BTreeMap<u32, Outgoing>,
    wake_ups: Vec<usize>,
    done: Vec<Completion>,
    /// Completions that do not end a wait: those of sends that went through at once.
    quiet: usize,
    buffers: Vec<Option<Vec<u8>>>,
    enters: u64,
}

fn kernel<R>(act: impl FnOnce(&mut State) -> R) -> R {
    sim_scheduler::with(|world, _| act(&mut world.state())).expect("the thread is simulated")
}

impl Ring {
    /// The ring of the calling thread, which is simulated.
    pub fn new() -> Self {
        let actor = sim_scheduler::with(|_, actor| actor).expect("the thread is simulated");
        Ring {
            handle: WakeHandle {
                ring: None,
                event: wake::event().expect("a descriptor is free"),
                actor: Some(actor),
            },
            actor,
            readers: BTreeMap::new(),
            single_receives: BTreeMap::new(),
            sends: Vec::new(),
            sending: BTreeMap::new(),
            wake_ups: Vec::new(),
            done: Vec::new(),
            quiet: 0,
            buffers: Vec::new(),
            enters: 0,
        }
    }

    pub fn wake_handle(&self) -> WakeHandle {
        self.handle.clone()
    }

    pub fn receive(&mut self, fd: RawFd, token: u64) {
        self.read(fd, token, Operation::Receive);
    }

    pub fn receive_once(&mut self, fd: RawFd, token: u64, most: usize) {
        self.read(fd, token, Operation::Receive);
        self.single_receives.insert(token, most);
    }

    pub fn await_readable(&mut self, fd: RawFd, token: u64) {
        self.read(fd, token, Operation::Readable);
    }

    fn read(&mut self, fd: RawFd, token: u64, operation: Operation) {
        self.single_receives.remove(&token);
        let earlier = self.readers.insert(token, (fd, operation));
        assert!(earlier.is_none(), "a socket has one reader");
    }

    pub fn cancel_receive(&mut self, token: u64) {
        if let Some((_, Operation::Receive)) = self.readers.get(&token) {
            self.readers.remove(&token);
            let canceled = Completion::of(Operation::Receive, token, -libc::ECANCELED);
            self.done.push(canceled);
        }
    }

    pub fn send(&mut self, fd: RawFd, token: u64, outgoing: Outgoing, is_patient: bool) {
        let earlier = self.sending.insert(token as u32, outgoing);
        assert!(earlier.is_none(), "a socket has one send");
        self.sends.push(Send {
            fd,
            token,
            sent: 0,
            is_patient,
        });
    }

    pub fn take_sent(&mut self, token: u64) -> Vec<u8> {
        let outgoing = self.sending.remove(&(token as u32));
        outgoing.unwrap_or_default().into_buffer()
    }

    pub fn accept(&mut self, _: RawFd, _: u64) {
        unreachable!("the driver hands out the connections")
    }

    pub fn await_writable(&mut self, _: RawFd, _: u64) {
        unreachable!("the simulated server opens no connections")
    }

    pub fn sync(&mut self, fd: RawFd, token: u64) {
        kernel(|state| {
            let file = fd as usize;
            let length = state.sockets.files[file].bytes.len();
            state.sockets.syncs.push(Sync {
                file,
                length,
                actor: self.actor,
                token,
                is_done: false,
            });
        });
    }

    pub fn wake(&mut self, other: &WakeHandle) {
        self.wake_ups.extend(other.actor);
    }

    pub fn submit(&mut self) {
        sim_scheduler::preempt(0);
        kernel(|state| {
            state.wake_ups += self.wake_ups.len() as u64;
            self.wake_ups.drain(..).for_each(|actor| state.wake(actor));
            self.sends.retain_mut(|send| {
                let socket = state.sockets.get(send.fd);
                assert!(!socket.is_closed, "a closed descriptor is not used");
                socket.actor = Some(self.actor);
                let rest = self.sending.get_mut(&(send.token as u32));
                let rest = rest.expect("a send has its bytes");
                let result = if socket.is_reset || socket.is_shut_down {
                    -libc::EPIPE
                } else {
                    let taken = rest.copy_start(socket.capacity - socket.replies.len());
                    socket.replies.extend(&taken);
                    send.sent += taken.len();
                    rest.advance(taken.len());
                    if rest.len() > 0 && send.is_patient {
                        return true;
                    }
                    self.quiet += usize::from(rest.len() == 0 && !send.is_patient);
                    if send.sent == 0 {
                        -libc::EAGAIN
                    } else {
                        send.sent as i32
                    }
                };
                self.done
                    .push(Completion::of(Operation::Send, send.token, result));
                false
            });
        });
    }

    pub fn turn(&mut self, wait: Option<Duration>) {
        self.enters += 1;
        self.submit();
        self.poll();
        match wait {
            Some(limit) if !self.has_completions() => {
                sim_scheduler::sleep(limit.as_nanos() as u64);
                self.submit();
                self.poll();
            }
            // Without this, a core that polls could keep the scheduler from the one that it waits for.
            _ if self.enters.is_multiple_of(8) => sim_scheduler::give_way(1000),
            _ => {}
        }
    }

    /// Completes what the sockets and the disk have ready.
    fn poll(&mut self) {
        kernel(|state| {
            let is_own = |sync: &mut Sync| sync.is_done && sync.actor == self.actor;
            for sync in state.sockets.syncs.extract_if(.., is_own) {
                self.done
                    .push(Completion::of(Operation::Sync, sync.token, 0));
            }
            self.readers.retain(|&token, &mut (fd, operation)| {
                let socket = state.sockets.get(fd);
                assert!(!socket.is_closed, "a closed descriptor is not used");
                socket.actor = Some(self.actor);
                let has_ended = socket.has_ended || socket.is_reset || socket.is_shut_down;
                if socket.requests.is_empty() && !has_ended {
                    return true;
                }
                if operation == Operation::Readable || socket.requests.is_empty() {
                    let result = if socket.is_reset {
                        -libc::ECONNRESET
                    } else {
                        0
                    };
                    self.done.push(Completion::of(operation, token, result));
                    return false;
                }
                // A multishot receive may complete several times in one turn.
                let single_limit = self.single_receives.remove(&token);
                let most = socket.segment.min(single_limit.unwrap_or(usize::MAX));
                for _ in 0..if single_limit.is_some() { 1 } else { 4 } {
                    let length = socket.requests.len().min(most);
                    if length == 0 {
                        break;
                    }
                    let mut bytes: Vec<u8> = socket.requests.drain(..length).collect();
                    let id = self
                        .buffers
                        .iter()
                        .position(Option::is_none)
                        .unwrap_or_else(|| {
                            self.buffers.push(None);
                            self.buffers.len() - 1
                        });
                    let at = NonNull::from(&mut bytes[..]).cast();
                    self.buffers[id] = Some(bytes);
                    self.done.push(Completion {
                        more: single_limit.is_none(),
                        // SAFETY: the buffer stays in `buffers`, unused, until `recycle` frees it.
                        received: Some(unsafe { Received::new(at, length as u32, id as u16) }),
                        ..Completion::of(operation, token, length as i32)
                    });
                }
                single_limit.is_none()
            });
        });
    }

    pub fn is_behind(&self) -> bool {
        false
    }

    pub fn has_completions(&mut self) -> bool {
        self.done.len() > self.quiet
    }

    pub fn completions(&mut self, into: &mut Vec<Completion>) {
        self.quiet = 0;
        into.append(&mut self.done);
    }

    pub fn recycle(&mut self, received: Received) {
        self.buffers[usize::from(received.id)] = None;
    }

    pub fn enters(&self) -> u64 {
        self.enters
    }
}
