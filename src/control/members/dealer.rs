//! Generates threshold keys for new groups. The operator's command is the trusted dealer: it creates the key
//! shares and encrypts each to its member. The result is called a *dealing*. Each dealing uses a fresh seed,
//! which is never stored.

use super::{Failure, Kind};
use quorate_catalog::{CATALOG_BYTES_MAX, Catalog};
use quorate_core::crypto::threshold::{Dealing, Recipients};
use quorate_replica::sync::env::random_bytes;

/// Adds the threshold keys that a catalog lacks, for new classes and for the new members of moving classes.
pub fn deal_catalog(next: Catalog) -> Result<Catalog, Failure> {
    deal_with(next, |recipients| Dealing::deal(recipients, &random_bytes()))
}

/// Like `deal_catalog`, but `deal` makes the dealings.
pub(super) fn deal_with(
    mut next: Catalog,
    deal: impl Fn(Recipients) -> Option<Dealing>,
) -> Result<Catalog, Failure> {
    next.deal_with(deal).map_err(|class| invalid_key(&format!("the class {class:?}")))?;
    let bytes = next.signed_len();
    if CATALOG_BYTES_MAX < bytes {
        let message = format!(
            "the catalog would have {bytes} bytes, above the limit of {CATALOG_BYTES_MAX}; drop a class first"
        );
        return Err(Failure::new(Kind::ServerError, message));
    }
    Ok(next)
}

pub(super) fn invalid_key(whose: &str) -> Failure {
    let message = format!(
        "threshold keys cannot be dealt, because a member of {whose} has an invalid signing key; replace that node"
    );
    Failure::new(Kind::CheckFailed, message)
}
