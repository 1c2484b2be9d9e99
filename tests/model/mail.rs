//! The network of a model: links that lose, delay and reorder messages.

use quorate_core::base::NodeId;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// A message in flight.
#[derive(Clone)]
pub struct Mail<M> {
    /// A hash of the other fields.
    pub key: u64,
    pub from: NodeId,
    pub to: NodeId,
    pub message: Arc<M>,
}

impl<M: Debug> Mail<M> {
    pub fn new(from: NodeId, to: NodeId, message: M) -> Mail<M> {
        let mut hasher = DefaultHasher::new();
        (from, to, format!("{message:?}")).hash(&mut hasher);
        Mail { key: hasher.finish(), from, to, message: Arc::new(message) }
    }

    /// Adds this message to those in flight (`flying`), unless it is there already. `link` is the capacity of
    /// a link, and a full link drops its oldest message.
    pub fn post(self, flying: &mut Vec<Mail<M>>, link: usize) {
        if flying.iter().any(|other| other.key == self.key) {
            return;
        }
        let on_link = |other: &Mail<M>| (other.from, other.to) == (self.from, self.to);
        if flying.iter().filter(|other| on_link(other)).count() == link {
            let oldest = flying.iter().position(on_link).expect("a full link holds a message");
            flying.remove(oldest);
        }
        // Messages are sorted by link, because the order between links does not matter.
        let place = flying.partition_point(|other| (other.from, other.to) <= (self.from, self.to));
        flying.insert(place, self);
    }
}
