//! The state that adaptation shares with its admin routes.

use serde_json::Value;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

/// The state that the adaptation thread and the admin endpoint share.
#[derive(Default)]
pub struct Shared {
    /// The next permitted step, for `GET /adapt`.
    pub permit: Mutex<Value>,
    pub has_new_permit: AtomicBool,
}
