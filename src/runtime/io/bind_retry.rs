//! Retries binding an address that is about to become free.

use super::wait;
use std::io;
use std::time::Duration;

/// For how long a taken address is tried again.
const ADDRESS_WAIT: Duration = Duration::from_secs(5);
/// The pause between two attempts.
const ADDRESS_PAUSE: Duration = Duration::from_millis(10);

/// Tries again while the address is taken: the kernel lets go of a ring's sockets a little after its process has ended, and a node
/// that is started again at once would meet its own former life.
pub fn with_retries<T>(begin: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    wait::poll(ADDRESS_WAIT, ADDRESS_PAUSE, begin, |result| !result.as_ref().is_err_and(is_in_use))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_taken_address_is_tried_again() {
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
