//! The state that adaptation, the automatic tuning of a node, shares with the admin endpoint.

use serde_json::Value;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

/// The state that the adaptation thread and the admin endpoint share.
#[derive(Default)]
pub struct Shared {
    /// The next protocol switch that the operator has permitted, as JSON for `GET /adapt`.
    pub permit: Mutex<Value>,
    /// Tells the adaptation thread that the operator has stored a new permit.
    pub has_new_permit: AtomicBool,
}
