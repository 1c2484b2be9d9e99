//! The groups of a node: the [`Directory`] holds the newest catalog and one [`Group`] for each of its groups.
//!
//! Agents never tell each other about groups. Each checks the directory's version once per turn and reconciles its own state with it.

mod directory;
mod group;
mod handover;
mod nodes;
mod per_class;
pub(crate) mod permit;
pub mod plan;
mod replicas;

pub use directory::{Directory, Groups, Rejection};
pub use group::{Group, amendment};
pub use handover::Handover;
pub(crate) use handover::Start;
pub(crate) use per_class::PerClass;
pub(crate) use replicas::Replicas;
