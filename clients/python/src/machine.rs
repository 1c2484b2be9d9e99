//! Replicates a state machine that is written in Python, through `quorate.machine.Adapter`.

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;
use quorate_core::machine::{Context, SimpleMachine};
use std::sync::Arc;

/// One instance of the caller's machine.
pub struct Machine {
    new_adapter: Arc<Py<PyAny>>,
    adapter: Py<PyAny>,
}

impl Machine {
    /// The initial state. `new_adapter` is a callable without arguments.
    pub fn new(new_adapter: Arc<Py<PyAny>>) -> Machine {
        let adapter =
            Python::attach(|py| new_adapter.call0(py)).unwrap_or_else(|error| fail("__init__", &error));
        Machine { new_adapter, adapter }
    }

    fn call(
        &self,
        method: &str,
        out: &mut Vec<u8>,
        call: impl for<'py> FnOnce(&Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>>,
    ) {
        let outcome = Python::attach(|py| -> PyResult<()> {
            out.extend_from_slice(
                &call(&self.adapter.bind(py).getattr(method)?)?.extract::<PyBackedBytes>()?,
            );
            Ok(())
        });
        outcome.unwrap_or_else(|error| fail(method, &error));
    }
}

/// Prints a Python exception and fails the node. The adapter turns the exceptions of commands and queries
/// into replies, but after any other exception the replica cannot go on.
fn fail(method: &str, error: &PyErr) -> ! {
    Python::attach(|py| error.display(py));
    std::panic::resume_unwind(Box::new(format!("the state machine's {method} raised {error}")))
}

impl SimpleMachine for Machine {
    fn apply(&mut self, command: &[u8], context: &Context, reply: &mut Vec<u8>) {
        self.call("apply", reply, |apply| {
            apply.call1((PyBytes::new(apply.py(), command), context.slot.0, context.now.0))
        });
    }
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.call("query", reply, |method| method.call1((PyBytes::new(method.py(), query),)));
    }
    fn snapshot(&self, out: &mut Vec<u8>) {
        self.call("snapshot", out, |snapshot| snapshot.call0());
    }
    fn restore(&self, snapshot: &[u8]) -> Result<Machine, Box<dyn std::error::Error + Send + Sync>> {
        let restored = Machine::new(self.new_adapter.clone());
        Python::attach(|py| {
            let outcome = restored.adapter.call_method1(py, "restore", (PyBytes::new(py, snapshot),));
            outcome.map(drop).map_err(|error| error.to_string())
        })?;
        Ok(restored)
    }
}
