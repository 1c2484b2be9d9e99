//! What the data plane and the admin thread share for fault detection. The algorithms are in `quorate_learn::detect`.

mod mail;

pub use mail::{Mail, Topic};

use quorate_core::base::Latest;
use quorate_learn::detect::Report;
use std::sync::Arc;

/// One per node, in its `Directory`.
pub struct Detection {
    /// Messages from the admin threads of other nodes.
    pub mail: Mail,
    pub(crate) report: Latest<Report>,
}

impl Default for Detection {
    fn default() -> Detection {
        Detection { mail: Mail::default(), report: Latest::new(Report::default()) }
    }
}

impl Detection {
    /// This node's current suspicions.
    pub fn report(&self) -> Arc<Report> {
        self.report.latest()
    }
}
