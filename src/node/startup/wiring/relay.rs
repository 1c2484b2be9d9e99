//! [`Relay`] splits one ring into several by peer, one for each thread that authenticates frames, or merges
//! their rings into one.
//!
//! It runs on the thread of the agent at the other end of the single ring, so that agent need not know how
//! many threads there are. The values of one peer keep their order.

use quorate_core::base::ring::{Consumer, Load, Producer};
use quorate_core::base::{Instant, NodeId};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};

/// A splitting relay keeps at most this many bytes in each output ring. The writers of the rings limit their
/// bytes in flight, and a relay should add little to that.
const DIVIDED_BYTES_MAX: usize = 1 << 20;
/// A merging relay keeps at most this many values in its output ring, for the same reason.
const JOINED_MAX: usize = 64;

/// The peer of a value, and its size in bytes where its ring limits that.
pub(super) type Classify<T> = fn(&T) -> (NodeId, usize);

pub(super) struct Relay<T> {
    inputs: Vec<Consumer<T>>,
    /// Each output ring, with a count of the bytes in it.
    outputs: Vec<(Producer<T>, Load)>,
    classify: Classify<T>,
    /// The input that is served next.
    next: usize,
    /// When to try again, after an output ring was full.
    retry_at: Option<Instant>,
}

impl<T> Relay<T> {
    pub fn dividing(input: Consumer<T>, outputs: Vec<Producer<T>>, classify: Classify<T>) -> Relay<T> {
        let outputs = outputs.into_iter().map(|ring| (ring, Load::default())).collect();
        Relay { inputs: vec![input], outputs, classify, next: 0, retry_at: None }
    }

    pub fn joining(inputs: Vec<Consumer<T>>, output: Producer<T>) -> Relay<T> {
        let outputs = vec![(output, Load::default())];
        Relay { inputs, outputs, classify: |_| (NodeId(0), 0), next: 0, retry_at: None }
    }

    /// Moves the next value of one input. Returns `None` if the input is empty, `Some(false)` if the output
    /// is full, and `Some(true)` if it has moved the value.
    fn step(&mut self, input: usize) -> Option<bool> {
        let (peer, bytes) = (self.classify)(self.inputs[input].waiting().next()?);
        let (count, is_joining) = (self.outputs.len(), 1 < self.inputs.len());
        let (ring, load) = &mut self.outputs[usize::from(peer.0) % count];
        let is_full = ring.space() == 0 || is_joining && JOINED_MAX <= ring.capacity() - ring.space();
        if is_full || DIVIDED_BYTES_MAX <= load.bytes(ring) {
            return Some(false);
        }
        load.add(bytes);
        Some(ring.push(self.inputs[input].pop()?).is_ok())
    }
}

impl<T: Send> Agent for Relay<T> {
    fn name(&self) -> &'static str {
        "relay"
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        let (mut done, mut empty, limit) = (0, 0, self.inputs[0].capacity());
        self.retry_at = None;
        while empty < self.inputs.len() && done < limit {
            match self.step(self.next) {
                Some(true) => (done, empty) = (done + 1, 0),
                Some(false) => {
                    self.retry_at = Some(driver.now().after(FULL_PAUSE));
                    break;
                }
                None => empty += 1,
            }
            self.next = (self.next + 1) % self.inputs.len();
        }
        done
    }
    fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }
}

impl<T> Metered for Relay<T> {
    fn report(&self, _: &mut dyn Report) {}
}
