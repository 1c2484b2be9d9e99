//! Resolves host names off the ring's thread. An unresponsive resolver blocks its caller for many seconds. A
//! node that waited for it would send no heartbeats, so one host that disappeared along with its DNS name
//! could stall the others.

use quorate_core::base::SortedMap;
use quorate_core::base::lock;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The cache entry of a host name.
#[derive(Default)]
struct CacheEntry {
    /// The addresses that the name last resolved to.
    addresses: Vec<SocketAddr>,
    /// Whether a thread is resolving the name.
    is_resolving: bool,
}

/// A cache of every host name that has been looked up.
pub(super) struct Names {
    known: Arc<Mutex<SortedMap<String, CacheEntry>>>,
    lookup: Lookup,
    /// How long a caller waits for a lookup (`UringOptions::names_within`).
    within: Duration,
}

impl Names {
    pub fn new(within: Duration) -> Names {
        Names::by(|name| Ok(name.to_socket_addrs()?.collect()), within)
    }
    fn by(lookup: Lookup, within: Duration) -> Names {
        Names { known: Arc::default(), lookup, within }
    }

    /// Resolves `host:port`. If the lookup fails or takes too long, returns the addresses that the name last
    /// resolved to.
    pub fn look_up(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let found = self.ask(name);
        let last = self.known()[name].addresses.clone();
        match found {
            Ok(addresses) if !addresses.is_empty() => Ok(addresses),
            _ if !last.is_empty() => Ok(last),
            Ok(_) => Err(io::Error::new(io::ErrorKind::NotFound, format!("{name} has no address"))),
            Err(error) => Err(error),
        }
    }

    /// Resolves the name on a new thread, and waits at most `within` for the result. Fails at once if a
    /// lookup of that name is already running.
    fn ask(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let silent = || io::Error::new(io::ErrorKind::TimedOut, format!("{name} is still being looked up"));
        let (sender, receiver) = sync_channel(1);
        if std::mem::replace(&mut self.known().entry(name.to_owned()).or_default().is_resolving, true) {
            return Err(silent());
        }
        let (asked, name, lookup, known) =
            (name.to_owned(), name.to_owned(), self.lookup, self.known.clone());
        let resolve = move || {
            let found = lookup(&name);
            let mut known = lock(&known);
            let entry = known.entry(name).or_default();
            entry.is_resolving = false;
            if let Some(addresses) = found.as_ref().ok().filter(|addresses| !addresses.is_empty()) {
                entry.addresses.clone_from(addresses);
            }
            drop(known);
            // The caller may have stopped waiting.
            let _gone = sender.send(found);
        };
        match std::thread::Builder::new().name("names".into()).spawn(resolve) {
            Ok(_) => receiver.recv_timeout(self.within).unwrap_or_else(|_| Err(silent())),
            Err(error) => {
                self.known().entry(asked).or_default().is_resolving = false;
                Err(error)
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, SortedMap<String, CacheEntry>> {
        lock(&self.known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    static IS_SILENT: AtomicBool = AtomicBool::new(false);

    fn lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
        crate::io::wait::until(Duration::MAX, Duration::from_millis(1), || {
            !IS_SILENT.load(Ordering::Acquire)
        });
        if name == "nobody:1" {
            Err(io::ErrorKind::NotFound.into())
        } else {
            Ok(vec![([10, 0, 0, 1], 7).into()])
        }
    }

    #[test]
    fn an_unresponsive_resolver_does_not_block_and_cached_addresses_are_used() {
        let names = Names::by(lookup, Duration::from_millis(20));
        let meaning = vec![([10, 0, 0, 1], 7).into()];
        // The lookup may finish late on a busy machine.
        while names.look_up("a:7").is_err() {}
        assert_eq!(names.look_up("127.0.0.1:9").unwrap()[0].to_string(), "127.0.0.1:9");
        IS_SILENT.store(true, Ordering::Release);
        assert_eq!(
            (names.look_up("a:7").unwrap(), names.look_up("a:7").unwrap()),
            (meaning.clone(), meaning)
        );
        assert_eq!(names.look_up("b:7").unwrap_err().kind(), io::ErrorKind::TimedOut);
        IS_SILENT.store(false, Ordering::Release);
        while names.look_up("b:7").is_err() {}
        while names.look_up("nobody:1").unwrap_err().kind() == io::ErrorKind::TimedOut {}
    }
}
