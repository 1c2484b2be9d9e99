//! The aggregation kernels of the nodes, on numpy arrays.

use crate::error;
use numpy::{PyArray1, PyReadonlyArray1};
use pyo3::prelude::*;
use quorate_learn::aggregate::{Method, Rule};
use quorate_node::engine::Error;

fn invalid(message: String) -> PyErr {
    error::to_python(Error::InvalidArgument(message))
}

#[pyfunction]
pub fn aggregate<'py>(
    py: Python<'py>,
    vectors: Vec<PyReadonlyArray1<'py, f32>>,
    rule: &str,
    faulty: usize,
    nnm: bool,
    clip: Option<f64>,
    previous: Option<PyReadonlyArray1<'py, f32>>,
) -> PyResult<Bound<'py, PyArray1<f32>>> {
    let rule = Rule::named(rule).ok_or_else(|| {
        invalid(format!("there is no rule {rule:?}; choose one of {}", Rule::ALL.map(Rule::name).join(", ")))
    })?;
    let vectors = vectors.iter().map(PyReadonlyArray1::as_slice).collect::<Result<Vec<_>, _>>()?;
    let previous = previous.as_ref().map(PyReadonlyArray1::as_slice).transpose()?;
    let method = Method { rule, faulty, nnm, clip };
    let outcome = py.detach(|| quorate_learn::aggregate::aggregate(method, &vectors, previous));
    Ok(PyArray1::from_vec(py, outcome.map_err(|error| invalid(error.to_string()))?.vector))
}
