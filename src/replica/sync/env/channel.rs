//! A bounded queue from any tasks or threads to one task.

use futures_lite::future::poll_fn;
use quorate_core::base::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

struct Queue<T> {
    values: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    receiving: Option<Waker>,
    sending: Vec<Waker>,
}

/// The sending side of a [`channel`].
pub struct Sender<T>(Arc<Mutex<Queue<T>>>);

/// The receiving side of a [`channel`].
pub struct Receiver<T>(Arc<Mutex<Queue<T>>>);

/// A queue with space for `capacity` values, and at least one.
pub fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (values, capacity, sending) = (VecDeque::new(), capacity.max(1), Vec::new());
    let queue = Queue { values, capacity, senders: 1, has_receiver: true, receiving: None, sending };
    let queue = Arc::new(Mutex::new(queue));
    (Sender(queue.clone()), Receiver(queue))
}

impl<T> Sender<T> {
    /// Waits for space and sends the value. Returns false if the receiver is gone.
    pub async fn send(&self, value: T) -> bool {
        let mut value = Some(value);
        poll_fn(|context| self.poll_send(context, &mut value)).await
    }

    /// Gives the value back if there is no space, or the receiver is gone.
    pub fn try_send(&self, value: T) -> Result<(), T> {
        let mut value = Some(value);
        let _ = self.poll_send(&mut Context::from_waker(Waker::noop()), &mut value);
        value.map_or(Ok(()), Err)
    }

    /// One attempt of [`Sender::send`]. It takes the value if it succeeds.
    pub fn poll_send(&self, context: &mut Context<'_>, value: &mut Option<T>) -> Poll<bool> {
        let mut queue = lock(&self.0);
        if !queue.has_receiver {
            return Poll::Ready(false);
        }
        if queue.values.len() < queue.capacity {
            queue.values.extend(value.take());
            queue.receiving.take().into_iter().for_each(Waker::wake);
            return Poll::Ready(true);
        }
        if !queue.sending.iter().any(|waker| waker.will_wake(context.waker())) {
            queue.sending.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        lock(&self.0).senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = lock(&self.0);
        queue.senders -= 1;
        if queue.senders == 0 {
            queue.receiving.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl<T> Queue<T> {
    fn pop(&mut self) -> Option<T> {
        self.sending.drain(..).for_each(Waker::wake);
        self.values.pop_front()
    }
}

impl<T> Receiver<T> {
    /// Waits for a value. Returns `None` once the queue is empty and all senders are gone.
    pub async fn recv(&self) -> Option<T> {
        poll_fn(|context| {
            let mut queue = lock(&self.0);
            if queue.values.is_empty() && 0 < queue.senders {
                queue.receiving = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(queue.pop())
        })
        .await
    }

    /// Takes a value if one is waiting.
    pub fn try_recv(&self) -> Option<T> {
        lock(&self.0).pop()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut queue = lock(&self.0);
        (queue.has_receiver, queue.receiving) = (false, None);
        queue.sending.drain(..).for_each(Waker::wake);
    }
}
