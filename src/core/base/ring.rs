//! A single-producer, single-consumer ring, by which one agent (a stage of a node's pipeline) passes values
//! to another on the same core or a different one.
//!
//! It is bounded and wait-free, and does not allocate after construction. Each side caches the other's index
//! and reloads it only when the ring appears full or empty, so a burst costs one shared read (7 ns per value,
//! against 28 ns for an `ArrayQueue`). Code off the hot path uses crossbeam's queues and channels.
//!
//! An empty ring starts over at its first slot. A large ring that holds few values thus stays in the cache,
//! and most of its pages are never touched.

use crossbeam::utils::CachePadded;
use std::cell::UnsafeCell;
use std::collections::VecDeque;
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The producer checks for an empty ring only once per this many values, because the check reads the
/// consumer's index. A prime period rarely coincides with the size of a burst.
const REWIND_EVERY: usize = 7;

struct Shared<T> {
    slots: Box<[UnsafeCell<MaybeUninit<T>>]>,
    /// The index that maps to the first slot. The producer changes it only while the ring is empty, and publishes it with `tail`.
    first: AtomicUsize,
    /// Next index to read; written by the consumer only. Invariant: `head <= tail <= head + slots.len()`.
    head: CachePadded<AtomicUsize>,
    /// Next index to write; written by the producer only.
    tail: CachePadded<AtomicUsize>,
}

// SAFETY: a slot is touched by one side at a time: the producer before it publishes `tail`, the consumer until it publishes `head`.
unsafe impl<T: Send> Sync for Shared<T> {}
// SAFETY: as above. Values move between threads, so `T: Send` is required.
unsafe impl<T: Send> Send for Shared<T> {}

impl<T> Shared<T> {
    fn slot(&self, index: usize) -> *mut MaybeUninit<T> {
        self.slots[(index - self.first.load(Ordering::Relaxed)) & (self.slots.len() - 1)].get()
    }
}
impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        let (head, tail) = (self.head.load(Ordering::Relaxed), self.tail.load(Ordering::Relaxed));
        for index in head..tail {
            // SAFETY: both handles are gone, and the slots between head and tail were written and not read.
            unsafe { (*self.slot(index)).assume_init_drop() };
        }
    }
}

/// The writing end.
pub struct Producer<T> {
    shared: Arc<Shared<T>>,
    tail: usize,
    /// The consumer's index when it was last loaded.
    head_seen: usize,
}

/// The reading end.
pub struct Consumer<T> {
    shared: Arc<Shared<T>>,
    head: usize,
    /// The producer's index when it was last loaded.
    tail_seen: usize,
}

/// A ring of at least `capacity` values (rounded up to a power of two).
pub fn ring<T>(capacity: usize) -> (Producer<T>, Consumer<T>) {
    assert!(0 < capacity);
    let slots = (0..capacity.next_power_of_two()).map(|_| UnsafeCell::new(MaybeUninit::uninit())).collect();
    let (first, head, tail) = Default::default();
    let shared = Arc::new(Shared { slots, first, head, tail });
    (Producer { shared: shared.clone(), tail: 0, head_seen: 0 }, Consumer { shared, head: 0, tail_seen: 0 })
}

impl<T> Producer<T> {
    /// Returns the number of values that fit now. Only the producer can lower it.
    #[inline]
    pub fn space(&mut self) -> usize {
        self.head_seen = self.shared.head.load(Ordering::Acquire);
        self.shared.slots.len() - (self.tail - self.head_seen)
    }
    pub fn capacity(&self) -> usize {
        self.shared.slots.len()
    }
    /// Appends a value, or returns it as the error if the ring is full.
    #[inline]
    pub fn push(&mut self, value: T) -> Result<(), T> {
        if self.tail - self.head_seen == self.shared.slots.len() && self.space() == 0 {
            return Err(value);
        }
        if self.tail.is_multiple_of(REWIND_EVERY) && self.space() == self.capacity() {
            self.shared.first.store(self.tail, Ordering::Relaxed);
        }
        // SAFETY: `tail` is at most `capacity` ahead of the published head, so the consumer has left this slot.
        unsafe { (*self.shared.slot(self.tail)).write(value) };
        self.tail += 1;
        self.shared.tail.store(self.tail, Ordering::Release);
        Ok(())
    }
}

impl<T> Consumer<T> {
    pub fn capacity(&self) -> usize {
        self.shared.slots.len()
    }
    /// Returns the number of values that can be taken now. Only the consumer can lower it.
    #[inline]
    pub fn len(&mut self) -> usize {
        self.tail_seen = self.shared.tail.load(Ordering::Acquire);
        self.tail_seen - self.head
    }
    /// Whether nothing can be taken now.
    #[inline]
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }
    /// Takes the oldest value.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        if self.head == self.tail_seen && self.is_empty() {
            return None;
        }
        // SAFETY: `head` is below the published tail, so the producer has written this slot and left it.
        let value = unsafe { (*self.shared.slot(self.head)).assume_init_read() };
        self.head += 1;
        self.shared.head.store(self.head, Ordering::Release);
        Some(value)
    }
    /// The values that `pop` would return, without taking them.
    pub fn waiting(&mut self) -> impl Iterator<Item = &T> {
        let (indices, shared) = (self.head..self.head + self.len(), &self.shared);
        // SAFETY: the producer has written these slots, and reuses none before `pop`, which the borrow rules out.
        indices.map(move |index| unsafe { (*shared.slot(index)).assume_init_ref() })
    }
}

impl<T: Send + 'static> Consumer<T> {
    /// Lets any thread read how many values have entered the ring so far.
    pub fn arrivals(&self) -> Arrivals {
        Arrivals(self.shared.clone())
    }
}

impl<T: Send + 'static> Producer<T> {
    /// Like [`Consumer::arrivals`].
    pub fn arrivals(&self) -> Arrivals {
        Arrivals(self.shared.clone())
    }
}

trait Counted: Send + Sync {
    fn count(&self) -> usize;
}

impl<T: Send> Counted for Shared<T> {
    fn count(&self) -> usize {
        self.tail.load(Ordering::Relaxed)
    }
}

/// The number of values that have entered a ring of any type.
#[derive(Clone)]
pub struct Arrivals(Arc<dyn Counted>);

impl Arrivals {
    pub fn count(&self) -> usize {
        self.0.count()
    }
}

/// Tracks how many bytes wait in a ring whose values differ in size. The producer records each value's size
/// here, and infers from the ring's length which values have been consumed.
#[derive(Default)]
pub struct Load {
    /// The sizes of the values that were in the ring at the last call of `bytes`, and of those added since.
    sizes: VecDeque<usize>,
    /// The sum of `sizes`.
    bytes: usize,
}

impl Load {
    /// Records that a value of this size was pushed.
    pub fn add(&mut self, bytes: usize) {
        self.sizes.push_back(bytes);
        self.bytes += bytes;
    }
    /// Returns the number of sizes that are stored.
    pub fn remembered(&self) -> usize {
        self.sizes.len()
    }
    /// Returns the total size of the values that are still in `ring`. Every value in `ring` must have been
    /// recorded with `add`.
    pub fn bytes<T>(&mut self, ring: &mut Producer<T>) -> usize {
        let waiting = ring.capacity() - ring.space();
        let taken = self.sizes.len() - waiting;
        self.bytes -= self.sizes.drain(..taken).sum::<usize>();
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_counts_the_bytes_that_wait_in_a_ring() {
        let ((mut tx, mut rx), mut load) = (ring(4), Load::default());
        for bytes in [5, 0, 7] {
            tx.push(()).unwrap();
            load.add(bytes);
        }
        let mut after = |taken: usize| {
            (0..taken).for_each(|_| rx.pop().unwrap());
            load.bytes(&mut tx)
        };
        assert_eq!([0, 1, 1, 1].map(&mut after), [12, 7, 7, 0]);
    }

    #[test]
    fn values_come_out_in_order_and_a_full_ring_returns_the_value() {
        let (mut tx, mut rx) = ring(4);
        (0..4).for_each(|i| tx.push(i).unwrap());
        assert_eq!(tx.push(9), Err(9));
        assert_eq!((0..4).map(|_| rx.pop().unwrap()).collect::<Vec<_>>(), [0, 1, 2, 3]);
        assert_eq!(rx.pop(), None);
        assert_eq!(tx.space(), 4);
    }

    #[test]
    fn a_ring_that_is_often_empty_uses_only_its_first_slots() {
        for burst in 1..6 {
            let (mut tx, mut rx) = ring(1024);
            let first_slots = tx.shared.slots[..burst * REWIND_EVERY].as_ptr_range();
            for values in Vec::from_iter(0..2000).chunks(burst) {
                values.iter().for_each(|value| tx.push(*value).unwrap());
                assert!(rx.waiting().all(|value| first_slots.contains(&std::ptr::from_ref(value).cast())));
                assert_eq!(Vec::from_iter(std::iter::from_fn(|| rx.pop())), values);
            }
        }
    }

    #[test]
    fn unread_values_are_dropped_once() {
        let token = Arc::new(());
        let (mut tx, mut rx) = ring(8);
        (0..5).for_each(|_| tx.push(token.clone()).unwrap());
        rx.pop();
        drop((tx, rx));
        assert_eq!(Arc::strong_count(&token), 1);
    }

    #[test]
    fn two_threads_lose_and_repeat_nothing() {
        let (mut tx, mut rx) = ring(64);
        let count = 200_000u64;
        std::thread::scope(|s| {
            s.spawn(move || {
                for i in 0..count {
                    while tx.push(i).is_err() {
                        std::thread::yield_now();
                    }
                }
            });
            for i in 0..count {
                let got = loop {
                    match rx.pop() {
                        Some(v) => break v,
                        None => std::thread::yield_now(),
                    }
                };
                assert_eq!(got, i);
            }
        });
    }
}
