//! Retries binding an address that is about to become free.

use super::wait;
use std::io;
use std::time::Duration;

/// How long to keep retrying an address that is in use.
const ADDRESS_WAIT: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const ADDRESS_PAUSE: Duration = Duration::from_millis(10);

/// Retries while the address is in use. The kernel releases an io_uring's sockets shortly after its process
/// has ended, so a node that restarts at once would collide with its previous run.
pub fn with_retries<T>(begin: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    wait::poll(ADDRESS_WAIT, ADDRESS_PAUSE, begin, |result| !result.as_ref().is_err_and(is_in_use))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_in_use_is_retried() {
        let mut tries = 0;
        let freed = with_retries(|| {
            tries += 1;
            if tries < 3 { Err(io::ErrorKind::AddrInUse.into()) } else { Ok(tries) }
        });
        assert_eq!(freed.unwrap(), 3);
        let refused: io::Result<()> = with_retries(|| Err(io::ErrorKind::PermissionDenied.into()));
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
    }
}
