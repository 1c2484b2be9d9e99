//! The routes of the admin endpoint. `table` lists them with their rights, and the server checks those before it calls a handler.

pub(crate) mod adapt;
mod addresses;
mod approvals;
pub mod audit;
pub(crate) mod backup;
mod compaction;
pub(crate) mod detection;
pub(crate) mod diagnostics;
pub(crate) mod flush_delay;
pub(crate) mod groups;
pub(crate) mod healing;
pub(crate) mod members;
pub(crate) mod network_split;
pub(super) mod node;
pub(super) mod proofs;
pub(super) mod proposals;
pub(super) mod table;
pub(crate) mod users;

use quorate_runtime::http::message::Response;

pub(super) fn error(status: u16, why: impl ToString) -> Response {
    Response::json(status, &serde_json::json!({ "error": why.to_string() }))
}
