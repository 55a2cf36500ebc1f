//! Simulated descriptors and their readiness: sockets, eventfds and epoll instances. Files keep their real descriptors.

use crate::network::Socket;
use crate::{Kernel, Result};

/// The lowest simulated descriptor. Real ones stay below it.
pub const FIRST: i32 = 512;

// The bits of poll and epoll are the same.
pub const READABLE: u32 = libc::EPOLLIN as u32;
pub const WRITABLE: u32 = libc::EPOLLOUT as u32;
/// Reported even if not requested.
pub const FAILED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

pub enum Kind {
    Socket(Box<Socket>),
    Counter(u64),
    Epoll(Vec<Interest>),
}

#[derive(Clone, Copy)]
pub struct Interest {
    fd: i32,
    object: usize,
    events: u32,
    data: u64,
    /// False once an edge-triggered event has been reported.
    is_armed: bool,
}

/// What a descriptor and its duplicates refer to. Object numbers are never reused.
pub struct Object {
    pub kind: Kind,
    pub is_nonblocking: bool,
    references: usize,
    epolls: Vec<usize>,
    /// Threads, each with its run count when it began to wait.
    waiters: Vec<(usize, u64)>,
}

impl Kernel {
    pub fn create_object(&mut self, kind: Kind) -> usize {
        self.objects.push(Object {
            kind,
            is_nonblocking: false,
            references: 0,
            epolls: Vec::new(),
            waiters: Vec::new(),
        });
        self.objects.len() - 1
    }

    pub fn object(&mut self, object: usize) -> &mut Object {
        &mut self.objects[object]
    }

    /// Gives an object the lowest free descriptor of the running process.
    pub fn open(&mut self, object: usize) -> usize {
        self.objects[object].references += 1;
        let table = &mut self.host().process.descriptors;
        let index = table.iter().position(Option::is_none).unwrap_or_else(|| {
            table.push(None);
            table.len() - 1
        });
        table[index] = Some(object);
        FIRST as usize + index
    }

    pub fn resolve(&mut self, fd: i32) -> Result<usize> {
        let entry = self.host().process.descriptors.get((fd - FIRST) as usize);
        entry.copied().flatten().ok_or(libc::EBADF)
    }

    pub fn close(&mut self, fd: i32) -> Result<()> {
        let object = self.resolve(fd)?;
        self.host().process.descriptors[(fd - FIRST) as usize] = None;
        self.release(object);
        Ok(())
    }

    pub(crate) fn release(&mut self, object: usize) {
        self.objects[object].references -= 1;
        if self.objects[object].references > 0 {
            return;
        }
        for epoll in std::mem::take(&mut self.objects[object].epolls) {
            self.interests(epoll).retain(|it| it.object != object);
        }
        if let Kind::Socket(_) = self.objects[object].kind {
            self.close_socket(object);
        }
    }

    pub fn readiness(&self, object: usize) -> u32 {
        match &self.objects[object].kind {
            Kind::Socket(socket) => socket.readiness(self.network.window),
            Kind::Counter(0) => WRITABLE,
            Kind::Counter(_) => READABLE | WRITABLE,
            Kind::Epoll(interests) if interests.iter().any(|it| self.pending(it) != 0) => READABLE,
            Kind::Epoll(_) => 0,
        }
    }

    fn pending(&self, interest: &Interest) -> u32 {
        if !interest.is_armed {
            return 0;
        }
        self.readiness(interest.object) & interest.events
    }

    /// Makes the next event of `object` wake the running thread, which is about to block.
    pub fn watch(&mut self, object: usize) {
        let waiter = (self.scheduler.current, self.thread().runs);
        let waiters = &mut self.objects[object].waiters;
        waiters.retain(|it| it.0 != waiter.0);
        waiters.push(waiter);
    }

    /// Reports events of `object` to the threads and epoll instances that watch it.
    pub fn notify(&mut self, object: usize, events: u32) {
        while let Some((thread, runs)) = self.objects[object].waiters.pop() {
            if self.scheduler.threads[thread].runs == runs {
                self.wake(thread);
            }
        }
        for index in 0..self.objects[object].epolls.len() {
            let epoll = self.objects[object].epolls[index];
            let mut is_wanted = false;
            for interest in self.interests(epoll) {
                if interest.object == object && interest.events & events != 0 {
                    interest.is_armed = true;
                    is_wanted = true;
                }
            }
            if is_wanted {
                self.notify(epoll, READABLE);
            }
        }
    }

    fn interests(&mut self, epoll: usize) -> &mut Vec<Interest> {
        match &mut self.objects[epoll].kind {
            Kind::Epoll(interests) => interests,
            _ => panic!("not an epoll instance"),
        }
    }

    pub fn epoll_control(
        &mut self,
        epoll: usize,
        operation: i32,
        fd: i32,
        (events, data): (u32, u64),
    ) -> Result<()> {
        let object = self.resolve(fd)?;
        let interest = Interest {
            fd,
            object,
            events: events | FAILED,
            data,
            is_armed: true,
        };
        let interests = self.interests(epoll);
        match (
            operation,
            interests
                .iter()
                .position(|it| (it.fd, it.object) == (fd, object)),
        ) {
            (libc::EPOLL_CTL_ADD, None) => interests.push(interest),
            (libc::EPOLL_CTL_ADD, Some(_)) => return Err(libc::EEXIST),
            (_, None) => return Err(libc::ENOENT),
            (libc::EPOLL_CTL_MOD, Some(index)) => interests[index] = interest,
            (_, Some(index)) => {
                interests.remove(index);
                return Ok(());
            }
        }
        if !self.objects[object].epolls.contains(&epoll) {
            self.objects[object].epolls.push(epoll);
        }
        if self.pending(&interest) != 0 {
            self.notify(epoll, READABLE);
        }
        Ok(())
    }

    /// Takes the pending events, starting at a random one.
    pub fn epoll_take(&mut self, epoll: usize, into: &mut [libc::epoll_event]) -> Result<usize> {
        let length = self.interests(epoll).len();
        let first = self.random.index(length.max(1));
        let mut count = 0;
        for index in (first..length).chain(0..first) {
            let interest = self.interests(epoll)[index];
            let events = self.pending(&interest);
            if events != 0 && count < into.len() {
                into[count] = libc::epoll_event {
                    events,
                    u64: interest.data,
                };
                count += 1;
                self.interests(epoll)[index].is_armed = interest.events & libc::EPOLLET as u32 == 0;
            }
        }
        if count == 0 {
            Err(libc::EAGAIN)
        } else {
            Ok(count)
        }
    }
}
