//! Gives the directory the membership with which a node starts.

use super::Directory;
use crate::error::RunError;
use crate::identity::members::{read_catalog, stored, waiting_to_join};
use quorate_core::wire::current_membership::CurrentMembership;
use quorate_core::wire::members::Membership;

/// Gives the directory what the log may lack: the signed catalog in the charter file, with which a node
/// joins, and the stored membership. Must be called before any peer connects, because a node without the
/// signed catalog would accept a forged one.
pub fn restore(directory: &Directory) -> Result<(), RunError> {
    let config = directory.config();
    if config.cluster.joined.is_some() {
        let path = &config.node.charter_file;
        let wrong = |why: String| RunError::Charter { node: config.node.id, path: path.clone(), why };
        if let Some(catalog) = read_catalog(path).map_err(wrong)? {
            directory.offer(catalog).map_err(|why| wrong(why.to_string()))?;
        }
    }
    let stored = stored::read(&config.node.dir).filter(|_| directory.has_learners());
    stored.into_iter().for_each(|membership| start_from(directory, membership));
    Ok(())
}

/// Makes a stored membership the current one, if it is newer. Must be called before the node's agents run.
pub fn start_from(directory: &Directory, membership: Membership) {
    let current = directory.membership().latest();
    if current.membership.epoch < membership.epoch {
        let guests = waiting_to_join(directory.config(), &membership).into_iter().collect();
        directory.membership().put(CurrentMembership { membership, guests, ..(*current).clone() });
    }
}
