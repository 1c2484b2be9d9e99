//! The aggregation kernels of the nodes, on numpy arrays.

use crate::error;
use numpy::{
    PyArray1, PyArrayDyn, PyArrayMethods, PyReadonlyArray1, PyReadonlyArrayDyn, PyUntypedArrayMethods,
};
use pyo3::prelude::*;
use quorate_engine::Error;
use quorate_learn::aggregate::{Pipeline, Rule};

fn invalid(message: String) -> PyErr {
    error::to_python(Error::InvalidArgument(message))
}

/// The preprocessing options of `Pipeline`: nearest-neighbour mixing, the clipping norm, adaptive robust
/// clipping, the bucket size, the seed of the bucket shuffle, and the index of the trusted vector.
type Stages = (bool, Option<f64>, bool, usize, u64, usize);

/// Borrows each vector's values. The `Layout` converts or refuses those that cannot be read in place.
fn borrow<'py>(
    vectors: &[Bound<'py, PyAny>],
    layout: &Bound<'py, PyAny>,
) -> PyResult<Vec<PyReadonlyArrayDyn<'py, f32>>> {
    // Named tensors have no single shape.
    let shape: Option<Vec<usize>> = layout.getattr("shapes")?.extract().ok();
    let each = vectors.iter().map(|vector| match vector.cast::<PyArrayDyn<f32>>() {
        Ok(array)
            if shape.as_deref() == Some(array.shape())
                && array.is_c_contiguous()
                && array.data().is_aligned() =>
        {
            Ok(array.try_readonly()?)
        }
        _ => Ok(layout.call_method1("flatten", (vector,))?.extract()?),
    });
    each.collect()
}

#[pyfunction]
pub fn aggregate<'py>(
    py: Python<'py>,
    vectors: Vec<Bound<'py, PyAny>>,
    layout: &Bound<'py, PyAny>,
    rule: &str,
    faulty: usize,
    stages: Stages,
    previous: Option<PyReadonlyArray1<'py, f32>>,
) -> PyResult<Bound<'py, PyArray1<f32>>> {
    let rule = Rule::named(rule).ok_or_else(|| {
        invalid(format!("there is no rule {rule:?}; choose one of {}", Rule::ALL.map(Rule::name).join(", ")))
    })?;
    let vectors = borrow(&vectors, layout)?;
    let vectors = vectors.iter().map(PyReadonlyArrayDyn::as_slice).collect::<Result<Vec<_>, _>>()?;
    let previous = previous.as_ref().map(PyReadonlyArray1::as_slice).transpose()?;
    let (nnm, clip, arc, bucket, seed, trusted) = stages;
    let method = Pipeline { rule, faulty, nnm, clip, arc, bucket, seed, trusted };
    method.check_limits(vectors.len()).map_err(invalid)?;
    let outcome = py.detach(|| quorate_learn::aggregate::run(method, &vectors, previous, false));
    Ok(PyArray1::from_vec(py, outcome.map_err(|error| invalid(error.to_string()))?.vector))
}
