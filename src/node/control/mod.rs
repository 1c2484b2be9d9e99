//! The control plane: what observes a cluster and changes it. `admin::routes` and the CLI call it.

pub(crate) mod adapt;
pub(crate) mod audit;
pub mod backup;
pub(crate) mod detection;
pub mod healing;
pub(crate) mod leader_regions;
pub mod members;
pub(crate) mod network_split;
#[allow(missing_docs)]
pub mod resp_client;
pub(crate) mod s3;
