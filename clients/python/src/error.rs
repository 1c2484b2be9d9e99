//! Maps the engine's errors to the exceptions of `quorate.errors`.

use pyo3::prelude::*;
use quorate_engine::Error;

pub fn to_python(error: Error) -> PyErr {
    let class = match &error {
        Error::Config(_) => "ConfigError",
        Error::InvalidArgument(_) => "InvalidArgumentError",
        Error::NotRunning => "NotRunningError",
        Error::AlreadyRunning => "AlreadyRunningError",
        Error::NotLeader { .. } => "NotLeaderError",
        Error::Unavailable(_) => "UnavailableError",
        Error::Indeterminate(_) => "IndeterminateError",
        Error::Membership(_) => "MembershipError",
        Error::Unsupported(_) => "UnsupportedError",
        Error::Model(_) => "ModelError",
        Error::Failed(_) => "NodeFailedError",
        _ => "QuorateError",
    };
    Python::attach(|py| {
        let exception = py.import("quorate.errors")?.getattr(class)?.call1((error.to_string(),))?;
        if let Error::Model(text) = &error {
            exception.setattr("code", text.split(' ').next())?;
        }
        if let Error::NotLeader { leader } = error {
            exception.setattr("leader", leader)?;
        }
        Ok(PyErr::from_value(exception))
    })
    .unwrap_or_else(|failure: PyErr| failure)
}
