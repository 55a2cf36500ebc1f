//! A box whose content another thread can edit, while its owner already treats the edit as done.
//!
//! The content moves into a job. Any access waits for that job, or runs it if no thread has begun to, so the edit is atomic
//! for every reader. Only [`DeferredBox::peek`] never waits.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use super::unaligned::UnalignedBox;
use crate::base::relocate::{Cursor, Relocate, Relocator};

/// Completes an edit. Any thread may run it, or none.
pub type Job = Box<dyn FnOnce() + Send>;

/// A job that removes elements from a value.
pub struct Removal {
    /// The work.
    pub job: Job,
    /// An estimate of the value's bytes on the heap before the job.
    pub bytes_before: usize,
    /// An estimate of the bytes that remain.
    pub bytes_after: usize,
}

/// The size that the content has after its edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// The exact number of elements.
    pub elements: usize,
    /// An estimate of the bytes on the heap.
    pub bytes: usize,
}

impl Size {
    /// The size after `count` elements have been removed.
    #[must_use]
    pub fn without(self, count: usize) -> Size {
        let elements = self.elements - count;
        let bytes = self.bytes / self.elements.max(1) * elements;
        Size { elements, bytes }
    }
}

/// Owns a `T` on the heap. See the module documentation.
pub struct DeferredBox<T>(UnalignedBox<Slot<T>>);

struct Slot<T> {
    /// Empty from the start of an edit until the next access.
    content: OnceLock<T>,
    pending: Option<Arc<Pending<T>>>,
}

struct Pending<T> {
    size: Size,
    /// Locked for as long as the edit runs.
    state: Mutex<State<T>>,
}

struct State<T> {
    content: Option<T>,
    edit: Option<Box<dyn FnOnce(&mut T) + Send>>,
}

impl<T> Pending<T> {
    /// Runs the edit, or waits for the thread that does.
    fn finish(&self) -> MutexGuard<'_, State<T>> {
        let mut state = self.state.lock().expect("no edit has panicked");
        if let Some(edit) = state.edit.take() {
            edit(
                state
                    .content
                    .as_mut()
                    .expect("it stays until the edit ends"),
            );
        }
        state
    }
}

impl<T> Slot<T> {
    #[cold]
    fn await_content(&self) -> &T {
        self.content.get_or_init(|| {
            let pending = self.pending.as_ref().expect("an edit has the content");
            pending.finish().content.take().expect("it is taken once")
        })
    }

    #[cold]
    fn peek_pending(&self) -> Result<&T, Size> {
        let pending = self.pending.as_ref().expect("an edit has the content");
        let is_done = pending.state.try_lock().is_ok_and(|it| it.edit.is_none());
        match is_done {
            true => Ok(self.await_content()),
            false => Err(pending.size),
        }
    }

    #[inline]
    fn content_mut(&mut self) -> &mut T {
        if self.pending.is_some() {
            self.await_content();
            self.pending = None;
        }
        self.content.get_mut().expect("no edit has the content")
    }
}

impl<T> DeferredBox<T> {
    /// Bytes of its allocation besides the content.
    pub const OVERHEAD: usize = size_of::<Slot<T>>() - size_of::<T>();

    /// The address of its allocation, which no edit changes.
    #[inline]
    pub fn address(&self) -> usize {
        self.0.address()
    }

    /// The content, or only its size while an edit is unfinished.
    #[inline]
    pub fn peek(&self) -> Result<&T, Size> {
        self.0
            .content
            .get()
            .map_or_else(|| self.0.peek_pending(), Ok)
    }

    /// Begins an edit that leaves the content with this `size`.
    pub fn defer(&mut self, size: Size, edit: impl FnOnce(&mut T) + Send + 'static) -> Job
    where
        T: Send + 'static,
    {
        self.0.content_mut();
        let state = Mutex::new(State {
            content: self.0.content.take(),
            edit: Some(Box::new(edit)),
        });
        let pending = Arc::new(Pending { size, state });
        self.0.pending = Some(pending.clone());
        Box::new(move || drop(pending.finish()))
    }
}

impl<T> From<T> for DeferredBox<T> {
    fn from(content: T) -> Self {
        let (content, pending) = (OnceLock::from(content), None);
        DeferredBox(Slot { content, pending }.into())
    }
}

impl<T> Deref for DeferredBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0
            .content
            .get()
            .unwrap_or_else(|| self.0.await_content())
    }
}

impl<T> DerefMut for DeferredBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.content_mut()
    }
}

impl<T: Relocate> Relocate for DeferredBox<T> {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        self.0.relocate(cursor, relocator)
    }
}

impl<T: Relocate> Relocate for Slot<T> {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        self.content_mut().relocate(cursor, relocator)
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for DeferredBox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        T::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    const SIZE: Size = Size {
        elements: 1,
        bytes: 8,
    };

    #[test]
    fn an_access_runs_an_edit_that_no_thread_has_begun() {
        let mut numbers = DeferredBox::from(vec![1, 2, 3]);
        let address = numbers.address();
        let first = numbers.defer(SIZE, |it| it.truncate(1));
        assert_eq!(numbers.peek(), Err(SIZE));
        let second = numbers.defer(SIZE, |it| it[0] += 10);
        assert_eq!(*numbers, [11]);
        numbers.push(4);
        first();
        second();
        assert_eq!(numbers.peek(), Ok(&vec![11, 4]));
        assert_eq!(numbers.address(), address);
    }

    #[test]
    fn an_access_waits_for_a_running_edit_and_a_peek_does_not() {
        let mut numbers = DeferredBox::from(vec![1, 2, 3]);
        let ((begin, has_begun), (proceed, may_proceed)) = (mpsc::channel(), mpsc::channel());
        let worker = std::thread::spawn(numbers.defer(SIZE, move |it| {
            it.pop();
            begin.send(()).unwrap();
            may_proceed.recv().unwrap();
            it.pop();
        }));
        has_begun.recv().unwrap();
        assert_eq!(numbers.peek(), Err(SIZE));
        std::thread::scope(|scope| {
            let readers = [(); 2].map(|()| scope.spawn(|| numbers.to_vec()));
            proceed.send(()).unwrap();
            assert_eq!(readers.map(|it| it.join().unwrap()), [[1], [1]]);
        });
        worker.join().unwrap();
    }

    #[test]
    fn a_job_frees_the_content_of_a_dropped_box() {
        let shared = Arc::new(());
        let job = DeferredBox::from(vec![shared.clone(); 3]).defer(SIZE, |it| it.truncate(1));
        assert_eq!(Arc::strong_count(&shared), 4);
        job();
        assert_eq!(Arc::strong_count(&shared), 1);
    }
}
