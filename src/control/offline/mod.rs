//! Builds the data of a new cluster while no node runs: from a continuous backup, or from the files of the nodes that survived.

pub mod continuous;
pub mod new_cluster;
pub mod queued;
pub mod survivor;
pub mod transactions;

use quorate_core::machine::Applier;
use quorate_store::{Keyspace, Store};
use std::borrow::BorrowMut;

fn keyspace(store: &mut Store) -> &mut Keyspace {
    BorrowMut::<Applier<Keyspace>>::borrow_mut(store).machine_mut()
}
