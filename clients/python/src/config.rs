//! Reads a `quorate.ConsensusConfig`.

use crate::error;
use pyo3::conversion::FromPyObjectOwned;
use pyo3::prelude::*;
use quorate_engine::{ConsensusConfig, Error};

/// Raises `ConfigError` if the configuration is invalid.
#[pyfunction]
pub fn validate(config: &Bound<'_, PyAny>) -> PyResult<()> {
    read(config)?.validate().map_err(error::to_python)
}

pub fn read(config: &Bound<'_, PyAny>) -> PyResult<ConsensusConfig> {
    const COUNT: &str = "a non-negative int";
    const PATH: &str = "a path or None";
    let protocol: String = field(config, "protocol", "a ConsensusProtocol")?;
    Ok(ConsensusConfig {
        protocol: protocol.parse().map_err(error::to_python)?,
        cluster_size: field(config, "cluster_size", COUNT)?,
        election_timeout_ms: field(config, "election_timeout_ms", "a tuple of two non-negative ints")?,
        heartbeat_interval_ms: field(config, "heartbeat_interval_ms", COUNT)?,
        max_log_entries_per_append: field(config, "max_log_entries_per_append", COUNT)?,
        snapshot_threshold: field(config, "snapshot_threshold", COUNT)?,
        byzantine_tolerance: field(config, "byzantine_tolerance", "a bool")?,
        max_byzantine_nodes: field(config, "max_byzantine_nodes", COUNT)?,
        data_dir: field(config, "data_dir", PATH)?,
        forward_proposals: field(config, "forward_proposals", "a bool")?,
        trusted_transport: field(config, "trusted_transport", "a bool")?,
        join: field(config, "join", "a bool")?,
        request_timeout_ms: field(config, "request_timeout_ms", COUNT)?,
        listen: field(config, "listen", "a str or None")?,
        peer_addresses: field(config, "peer_addresses", "a dict from node id to address")?,
        key_dir: field(config, "key_dir", PATH)?,
        ..ConsensusConfig::default()
    })
}

fn field<'py, T: FromPyObjectOwned<'py>>(
    config: &Bound<'py, PyAny>,
    name: &str,
    expected: &str,
) -> PyResult<T> {
    let value = config.getattr(name)?;
    value
        .extract()
        .map_err(|_| error::to_python(Error::Config(format!("{name} is {value:?}, but must be {expected}"))))
}
