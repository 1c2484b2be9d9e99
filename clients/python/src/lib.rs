//! `quorate._native`: the thin binding behind the Python package. The public API, with its types and documentation, is in `python/`.
//!
//! No thread holds the interpreter lock while it calls the engine, because the engine may be waiting for a Python state machine.
#![cfg(all(feature = "python", not(test)))]

mod aggregate;
mod call;
mod config;
mod engine;
mod error;
mod machine;

use pyo3::prelude::*;
use quorate_engine::ConsensusProtocol;
use std::path::PathBuf;

#[pyfunction]
fn generate_keys(py: Python<'_>, directory: PathBuf, node_ids: Vec<String>) -> PyResult<()> {
    py.detach(|| quorate_engine::generate_keys(&directory, &node_ids)).map_err(error::to_python)
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add(
        "PROTOCOLS",
        ConsensusProtocol::ALL.iter().map(|protocol| protocol.value()).collect::<Vec<_>>(),
    )?;
    module.add_class::<call::Call>()?;
    module.add_class::<call::Wakeups>()?;
    module.add_class::<engine::Engine>()?;
    module.add_function(wrap_pyfunction!(aggregate::aggregate, module)?)?;
    module.add_function(wrap_pyfunction!(config::validate, module)?)?;
    module.add_function(wrap_pyfunction!(generate_keys, module)?)
}
