//! What a node asks of its agents.

use quorate_runtime::io::Agent;
use quorate_runtime::meter::Metered;

/// An agent that has figures.
pub trait NodeAgent: Agent + Metered {}
impl<T: Agent + Metered> NodeAgent for T {}
