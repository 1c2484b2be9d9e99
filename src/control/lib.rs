//! The control plane, which observes a cluster and changes it. The admin endpoint and the CLI call it.

pub mod adapt;
pub mod audit;
pub mod backup;
pub mod detection;
pub mod epochs;
mod failure;
pub mod healing;
pub mod leader_regions;
pub mod members;
pub mod network_split;
pub mod offline;
pub mod organisations;
pub mod proofs;
pub mod resp_client;
mod s3;
