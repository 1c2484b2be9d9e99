//! Drives the engine's futures from an asyncio event loop, without a runtime or a thread of its own.
//!
//! The loop polls a [`Call`]. A waker only queues a token and makes a socket readable, so the node never waits for the interpreter lock.

use crate::error;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use quorate_engine::Error;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// Converts a result once the interpreter lock is held again.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Boxed = Pin<Box<dyn Future<Output = Result<Output, Error>> + Send>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An operation in progress.
#[pyclass(frozen, module = "quorate._native")]
pub struct Call(Mutex<Option<Boxed>>);

impl Call {
    pub fn new<T>(future: impl Future<Output = Result<T, Error>> + Send + 'static) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let future = async move {
            let value = future.await?;
            Ok(Box::new(move |py: Python<'_>| value.into_py_any(py)) as Output)
        };
        Call(Mutex::new(Some(Box::pin(future))))
    }
}

#[pymethods]
impl Call {
    /// Returns `(result,)`, or `None` if `wakeups` will report `token` when there is progress.
    fn poll(&self, py: Python<'_>, wakeups: &Wakeups, token: u64) -> PyResult<Option<(Py<PyAny>,)>> {
        let waker = Waker::from(Arc::new(Token { queue: wakeups.0.clone(), token }));
        let polled = py.detach(|| {
            let Some(mut future) = lock(&self.0).take() else {
                return Poll::Ready(Err(Error::InvalidArgument("the call has already ended".into())));
            };
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_pending() {
                *lock(&self.0) = Some(future);
            }
            polled
        });
        match polled {
            Poll::Pending => Ok(None),
            Poll::Ready(output) => Ok(Some((output.map_err(error::to_python)?(py)?,))),
        }
    }
}

impl Drop for Call {
    /// Drops an unfinished future without the interpreter lock. It may hold the last handle of its engine,
    /// whose shutdown can wait for a Python state machine.
    fn drop(&mut self) {
        if let Some(future) = lock(&self.0).take() {
            Python::attach(|py| py.detach(|| drop(future)));
        }
    }
}

struct Queue {
    /// Invariant: a datagram is in the socket, or about to be sent, while this is not empty.
    tokens: Mutex<Vec<u64>>,
    sender: UnixDatagram,
    receiver: UnixDatagram,
}

struct Token {
    queue: Arc<Queue>,
    token: u64,
}

impl Wake for Token {
    fn wake(self: Arc<Self>) {
        let was_empty = {
            let mut tokens = lock(&self.queue.tokens);
            tokens.push(self.token);
            tokens.len() == 1
        };
        if was_empty {
            // A send fails only if the socket is full, and then it is readable.
            let _ = self.queue.sender.send(&[0]);
        }
    }
}

/// The calls of one event loop that can make progress.
#[pyclass(frozen, module = "quorate._native")]
pub struct Wakeups(Arc<Queue>);

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> PyResult<Wakeups> {
        let (sender, receiver) = UnixDatagram::pair()?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;
        Ok(Wakeups(Arc::new(Queue { tokens: Mutex::default(), sender, receiver })))
    }
    /// A descriptor that is readable while `take` has tokens to return.
    fn fileno(&self) -> RawFd {
        self.0.receiver.as_raw_fd()
    }
    fn take(&self) -> Vec<u64> {
        while self.0.receiver.recv(&mut [0]).is_ok() {}
        std::mem::take(&mut lock(&self.0.tokens))
    }
}
