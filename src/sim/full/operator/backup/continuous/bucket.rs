//! [`Bucket`]: a simulated backup destination that fails, lags and loses objects.

use quorate_control::backup::continuous::{Destination, SimulatedStore, simulate};
use quorate_core::base::{Prng, SortedMap, lock};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(super) const ADDRESS: &str = "s3://simulated";

pub(super) struct State {
    /// The objects, each with the time at which it was written.
    pub objects: SortedMap<String, (Vec<u8>, u64)>,
    pub now_ms: u64,
    /// The chance that a request fails, per 1,000. Half of the changes that fail take effect anyway.
    pub failing_per_mille: u64,
    pub latency_ms_max: u64,
    pub prng: Prng,
}

/// The destination of every node on this thread, until it is dropped.
pub(super) struct Bucket(Arc<Mutex<State>>);

struct Access {
    state: Arc<Mutex<State>>,
    has_faults: bool,
}

impl Bucket {
    pub fn new(seed: u64) -> Bucket {
        let (objects, prng) = (SortedMap::new(), Prng::from_seed(seed));
        let state = State { objects, now_ms: 0, failing_per_mille: 0, latency_ms_max: 40, prng };
        let bucket = Bucket(Arc::new(Mutex::new(state)));
        bucket.mount(true);
        bucket
    }

    fn mount(&self, has_faults: bool) {
        simulate(Some(Arc::new(Access { state: self.0.clone(), has_faults })));
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// A destination without faults, for restores.
    pub fn reader(&self) -> Destination {
        self.mount(false);
        let destination = Destination::parse(ADDRESS, None).expect("any address is valid");
        self.mount(true);
        destination
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        simulate(None);
    }
}

impl Access {
    fn request<T>(&self, effect: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let state = &mut *lock(&self.state);
        if !self.has_faults || !state.prng.chance(state.failing_per_mille, 1000) {
            return effect(state);
        }
        if state.prng.chance(1, 2) {
            let _ = effect(state);
        }
        Err(io::Error::other("the simulated request has failed"))
    }
}

impl SimulatedStore for Access {
    fn put(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.request(|state| {
            state.objects.insert(name.into(), (bytes.into(), state.now_ms));
            Ok(())
        })
    }

    fn get(&self, name: &str, first: Option<u64>) -> io::Result<Vec<u8>> {
        self.request(|state| {
            let (bytes, _) = state.objects.get(name).ok_or(io::ErrorKind::NotFound)?;
            Ok(bytes[..first.map_or(bytes.len(), |first| bytes.len().min(first as usize))].into())
        })
    }

    fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let within = |name: &String| Some(name.strip_prefix(folder)?.strip_prefix('/')?.to_owned());
        self.request(|state| Ok(state.objects.keys().filter_map(within).collect()))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.request(|state| {
            state.objects.remove(name);
            Ok(())
        })
    }

    fn latency(&self) -> Duration {
        let state = &mut *lock(&self.state);
        Duration::from_millis(1 + state.prng.below(state.latency_ms_max))
    }
}
