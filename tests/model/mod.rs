//! Exhaustive model checking of the protocol cores at small bounds. It runs the same types as real nodes,
//! under every possible order of events.

mod explore;
mod mail;
pub mod paxos;
mod pbft;
mod raft;
