//! Changes a cluster that several organisations govern.
//!
//! A threshold of the organisations signs a [`Proposal`], offline. Every node then verifies it and carries it out by
//! itself (`agent`), with the code that an operator's command runs (`members`). Where that command would sign a
//! step with the operator key, a node signs with its organisation's delegate key, and collects the signatures that
//! the other nodes have made for the same step (`approver`).
//!
//! Organisations do not sign the steps themselves, for two reasons. Whoever held those signatures could publish
//! the last step of a resize before the keys were copied. And any change would void them, so an organisation
//! could block its expulsion by rotating its node's keys.
//!
//! - `profile` is what an organisation publishes about itself, and `roster` turns profiles into the catalog's list.
//! - `founding` is the document from which they start a cluster, and `pins` tells commands which CAs to trust.
//! - `change` lists what can be proposed, and `execute` carries it out.
//! - `submit` is the side of `quorate ctl`.

pub mod agent;
mod approver;
mod change;
mod execute;
pub mod founding;
pub mod pins;
pub mod profile;
mod proposal;
pub mod roster;
pub mod submit;

pub use change::Change;
pub use proposal::Proposal;
