//! [`NodeAgent`]: the interface that a node requires of its agents.

use quorate_runtime::io::Agent;
use quorate_runtime::meter::Metered;
use std::any::Any;

/// An agent that reports metrics.
pub trait NodeAgent: Agent + Metered {
    /// Lets the simulator's checkers look into the agent.
    fn as_any(&mut self) -> &mut dyn Any
    where
        Self: 'static;
}

impl<T: Agent + Metered> NodeAgent for T {
    fn as_any(&mut self) -> &mut dyn Any
    where
        Self: 'static,
    {
        self
    }
}
