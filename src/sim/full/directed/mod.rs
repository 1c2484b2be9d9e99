//! Scenarios that steer a [`World`](super::World) into situations which random faults seldom reach. They share its checkers.

pub mod absences;
#[cfg(test)]
mod cache;
#[cfg(test)]
mod disks;
pub mod eventual;
pub mod operations;
pub mod organisations;
#[cfg(test)]
mod outages;
pub mod reads;
pub mod regions;
pub mod restores;
#[cfg(test)]
mod storage;
#[cfg(test)]
mod threads;

use super::messages::Carried;
use super::{GroupMix, Swarm};
use quorate_catalog::Definition;

/// The settings for nodes without faults and without connected clients. The simulator delivers their messages
/// itself, bypassing the connections.
pub(super) fn swarm(nodes: usize, classes: Vec<Definition>) -> Swarm {
    let mut swarm = Swarm::calm(nodes);
    (swarm.clients, swarm.carried, swarm.skew_ms) = (0, Some(Carried::All), 1);
    swarm.groups = (!classes.is_empty()).then(|| GroupMix::of(classes));
    swarm
}
