//! The methods of `ConsensusEngine`, on bytes and tuples.

use crate::call::Call;
use crate::machine::Machine;
use crate::{config, error};
use bytes::Bytes;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use quorate_engine::store_calls::{Reply, StoreCall};
use quorate_engine::{ConsensusEngine, Error, LogEntry};
use std::sync::Arc;
use std::time::Duration;

/// Term, index, command, timestamp and client id.
type Entry = (u64, u64, Vec<u8>, f64, String);

fn to_tuple(entry: LogEntry) -> Entry {
    (entry.term, entry.index, entry.command.into(), entry.timestamp, entry.client_id)
}

fn from_tuple((term, index, command, timestamp, client_id): Entry) -> LogEntry {
    LogEntry { term, index, command: command.into(), timestamp, client_id }
}

struct StoreReply(Reply);

impl<'py> IntoPyObject<'py> for StoreReply {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.0 {
            Reply::Null => py.None().into_bound_py_any(py),
            Reply::Integer(number) => number.into_bound_py_any(py),
            Reply::Bytes(bytes) => (&*bytes).into_bound_py_any(py),
            Reply::List(items) => items.into_iter().map(StoreReply).collect::<Vec<_>>().into_bound_py_any(py),
        }
    }
}

#[pyclass(frozen, module = "quorate._native")]
pub struct Engine {
    /// `None` only while this is dropped.
    engine: Option<ConsensusEngine>,
    /// The id of the process that created the engine, to detect a fork.
    process: u32,
}

impl Engine {
    fn with<T: Send>(&self, py: Python<'_>, action: impl FnOnce(&ConsensusEngine) -> T + Send) -> T {
        py.detach(|| action(self.engine.as_ref().expect("the engine is not being dropped")))
    }
    fn call<T, F>(&self, py: Python<'_>, start: impl FnOnce(ConsensusEngine) -> F + Send) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.with(py, |engine| Call::new(start(engine.clone())))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let engine = self.engine.take();
        if self.process != std::process::id() {
            // A forked child has none of the node's threads, and must not remove its parent's temporary directory.
            return std::mem::forget(engine);
        }
        Python::attach(|py| py.detach(|| drop(engine)));
    }
}

#[pymethods]
impl Engine {
    #[new]
    fn new(py: Python<'_>, config: &Bound<'_, PyAny>, new_adapter: Option<Py<PyAny>>) -> PyResult<Engine> {
        let mut config = config::read(config)?;
        // Waiting for the interpreter lock must not delay heartbeats.
        config.machine_thread = new_adapter.is_some();
        let engine = py.detach(|| match new_adapter.map(Arc::new) {
            Some(new_adapter) => {
                ConsensusEngine::with_simple_machine(config, move || Machine::new(new_adapter.clone()))
            }
            None => ConsensusEngine::new(config),
        });
        Ok(Engine { engine: Some(engine.map_err(error::to_python)?), process: std::process::id() })
    }

    fn start_node(&self, py: Python<'_>, node_id: String, peers: Vec<String>) -> Call {
        self.call(py, |engine| async move { engine.start_node(&node_id, &peers).await })
    }
    fn stop(&self, py: Python<'_>) -> Call {
        self.call(py, |engine| async move { engine.stop().await })
    }
    fn execute(&self, py: Python<'_>, command: &[u8], client_id: &str) -> Call {
        self.call(py, |engine| {
            let executed = engine.execute(Bytes::copy_from_slice(command), client_id);
            async move { executed.await.map(|(entry, reply)| (to_tuple(entry), Vec::from(reply))) }
        })
    }
    fn read(&self, py: Python<'_>, query: Vec<u8>) -> Call {
        self.call(py, |engine| async move { engine.read(query).await.map(Vec::from) })
    }
    fn read_local(&self, py: Python<'_>, query: Vec<u8>) -> Call {
        self.call(py, |engine| async move { engine.read_local(query).await.map(Vec::from) })
    }
    fn request_vote(&self, py: Python<'_>, candidate_id: String, term: u64, last_log: (u64, u64)) -> Call {
        self.call(py, |engine| async move {
            engine.request_vote(&candidate_id, term, last_log.0, last_log.1).await
        })
    }
    fn append_entries(
        &self,
        py: Python<'_>,
        leader_id: String,
        term: u64,
        prev_log: (u64, u64),
        entries: Vec<Entry>,
        leader_commit: u64,
    ) -> Call {
        let entries = entries.into_iter().map(from_tuple).collect();
        self.call(py, |engine| async move {
            engine.append_entries(&leader_id, term, prev_log.0, prev_log.1, entries, leader_commit).await
        })
    }
    /// Runs the store command `name`, such as `MODEL.CREATE`, on `key`. With `is_bound`, a new model lets
    /// each node push for one worker only.
    fn store_call(
        &self,
        py: Python<'_>,
        name: &str,
        key: &[u8],
        arguments: Vec<PyBackedBytes>,
        is_bound: bool,
        wait_ms: u64,
    ) -> PyResult<Call> {
        let arguments: Vec<&[u8]> = arguments.iter().map(|bytes| &**bytes).collect();
        let mut call = StoreCall::named(name, key, &arguments).map_err(error::to_python)?;
        (call.is_bound, call.wait) = (is_bound, Duration::from_millis(wait_ms));
        Ok(self.call(py, |engine| async move { call.run(&engine).await.map(StoreReply) }))
    }
    fn get_leader(&self, py: Python<'_>) -> Call {
        self.call(py, |engine| async move { Ok(engine.get_leader().await) })
    }
    fn wait_for_leader(&self, py: Python<'_>, timeout_ms: u64) -> Call {
        self.call(py, |engine| async move { engine.wait_for_leader(Duration::from_millis(timeout_ms)).await })
    }
    fn add_node(&self, py: Python<'_>, node_id: String) -> Call {
        self.call(py, |engine| async move { engine.add_node(&node_id).await })
    }
    fn remove_node(&self, py: Python<'_>, node_id: String) -> Call {
        self.call(py, |engine| async move { engine.remove_node(&node_id).await })
    }
    fn create_snapshot(&self, py: Python<'_>) -> Call {
        self.call(py, |engine| async move { engine.create_snapshot().await })
    }

    fn metrics_json(&self, py: Python<'_>) -> String {
        self.with(py, |engine| serde_json::to_string(&engine.get_metrics()).expect("metrics are plain data"))
    }
    fn node_id(&self, py: Python<'_>) -> Option<String> {
        self.with(py, ConsensusEngine::node_id)
    }
    fn state(&self, py: Python<'_>) -> &'static str {
        self.with(py, |engine| engine.state().value())
    }
    fn current_term(&self, py: Python<'_>) -> u64 {
        self.with(py, ConsensusEngine::current_term)
    }
    fn voted_for(&self, py: Python<'_>) -> Option<String> {
        self.with(py, ConsensusEngine::voted_for)
    }
    fn log(&self, py: Python<'_>) -> Vec<Entry> {
        self.with(py, |engine| engine.log().into_iter().map(to_tuple).collect())
    }
    fn commit_index(&self, py: Python<'_>) -> u64 {
        self.with(py, ConsensusEngine::commit_index)
    }
    fn last_applied(&self, py: Python<'_>) -> u64 {
        self.with(py, ConsensusEngine::last_applied)
    }
}
