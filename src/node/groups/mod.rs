//! The groups of a node: the [`Directory`] holds the newest catalog and one [`Group`] for each of its groups.
//!
//! Agents never tell each other about groups. Each checks the directory's version once per turn and reconciles its own state with it.

pub(crate) mod backup_plan;
pub(crate) mod capacity;
pub(crate) mod captures;
pub(crate) mod compaction;
pub(crate) mod copies;
pub mod crash_loop;
pub(crate) mod damage;
mod directory;
pub(crate) mod disk;
pub(crate) mod group;
mod handover;
pub(crate) mod inventory;
pub(crate) mod membership;
mod nodes;
mod per_class;
pub(crate) mod permit;
mod replicas;
pub(crate) mod stall;
pub mod status;
pub(crate) mod storage;
pub mod token_key;
pub(crate) mod triggers;
pub(crate) mod unshipped;

pub use directory::{Directory, Groups, Rejection};
pub use group::Group;
pub(crate) use group::reconfig;
pub use handover::Handover;
pub(crate) use handover::Start;
pub(crate) use per_class::{CLASSES_MAX, PerClass};
pub(crate) use replicas::Replicas;
