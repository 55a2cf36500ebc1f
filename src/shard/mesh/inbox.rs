//! A lock-free queue from any number of cores to one. Its memory and the cost of polling it do not depend on their number.
//!
//! Senders push onto a linked stack. The receiver takes the whole stack at once and reverses it, so there is no ABA problem, and
//! a preempted sender delays no other thread. Nodes belong to the callers, which reuse them.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::ptr::null_mut;

use super::sync::{AtomicPtr, Ordering};

/// A value that can be queued without an allocation.
pub struct Node<T> {
    /// The node that was pushed before this one. Only meaningful within an inbox.
    older: *mut Node<T>,
    /// The payload.
    pub value: T,
}

// SAFETY: `older` is followed only by the thread that has taken the whole stack.
unsafe impl<T: Send> Send for Node<T> {}

impl<T: Default> Default for Node<T> {
    fn default() -> Self {
        Node {
            older: null_mut(),
            value: T::default(),
        }
    }
}

/// See the module documentation.
pub struct Inbox<T: Send> {
    newest: AtomicPtr<Node<T>>,
}

impl<T: Send> Default for Inbox<T> {
    fn default() -> Self {
        Inbox {
            newest: AtomicPtr::new(null_mut()),
        }
    }
}

impl<T: Send> Inbox<T> {
    /// Appends a node. The caller wakes the receiver.
    pub fn push(&self, node: Box<Node<T>>) {
        let (node, mut older) = (Box::into_raw(node), null_mut());
        loop {
            // SAFETY: the node is this thread's until the exchange succeeds.
            unsafe { (*node).older = older };
            let (success, failure) = (Ordering::Release, Ordering::Relaxed);
            match self.newest.compare_exchange(older, node, success, failure) {
                Ok(_) => return,
                Err(newest) => older = newest,
            }
        }
    }

    /// Whether nothing is queued. A receiver checks this after it has announced its sleep.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.newest.load(Ordering::Acquire).is_null()
    }

    /// Moves all nodes to the end of `queue`, the oldest first.
    #[inline]
    pub fn take_all(&self, queue: &mut VecDeque<Box<Node<T>>>) {
        if self.is_empty() {
            return;
        }
        let (mut next, start) = (self.newest.swap(null_mut(), Ordering::Acquire), queue.len());
        while !next.is_null() {
            // SAFETY: each pointer in the stack came from `Box::into_raw` in `push`, and the swap made the stack this thread's.
            let node = unsafe { Box::from_raw(next) };
            next = node.older;
            queue.push_back(node);
        }
        queue.make_contiguous()[start..].reverse();
    }
}

impl<T: Send> Drop for Inbox<T> {
    fn drop(&mut self) {
        self.take_all(&mut VecDeque::new());
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_each_sender_arrive_once_and_in_order() {
        let each = if cfg!(miri) { 50 } else { 20_000 };
        let inbox = &Inbox::<(usize, u32)>::default();
        std::thread::scope(|scope| {
            for sender in 0..4 {
                scope.spawn(move || {
                    for number in 0..each {
                        let mut node = Box::<Node<_>>::default();
                        node.value = (sender, number);
                        inbox.push(node);
                    }
                });
            }
            let (mut expected, mut queue) = ([0; 4], VecDeque::new());
            while expected != [each; 4] {
                inbox.take_all(&mut queue);
                if let Some(node) = queue.pop_front() {
                    assert_eq!(node.value.1, expected[node.value.0]);
                    expected[node.value.0] += 1;
                }
            }
        });
        assert!(inbox.is_empty());
    }
}
