//! The groups of a node: the [`Directory`] holds the newest catalog and one [`Group`] for each of its groups.
//!
//! Agents never tell each other about groups. Each checks the directory's version in every pass of its loop,
//! and adapts its own state.

pub mod answers;
pub mod approvals;
pub mod backup_plan;
pub mod capacity;
pub mod captures;
pub mod compaction;
pub mod copies;
pub mod crash_loop;
pub mod damage;
mod directory;
pub(crate) mod disk;
pub(crate) mod group;
mod handover;
pub(crate) mod inventory;
pub mod membership;
mod nodes;
mod per_class;
pub mod permit;
mod replicas;
pub(crate) mod stall;
pub mod status;
pub mod storage;
pub mod token_key;
pub(crate) mod triggers;
pub mod unshipped;

pub use directory::{Directory, Groups, Rejection};
pub use group::Group;
pub use group::reconfig;
pub use handover::Handover;
pub use handover::Start;
pub use per_class::{CLASSES_MAX, PerClass};
pub use replicas::Replicas;
