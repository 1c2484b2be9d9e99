//! The network of a model: links that lose, delay and reorder messages.

use quorate_core::base::NodeId;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// A message on its way.
#[derive(Clone)]
pub struct Mail<M> {
    /// Stands for all the rest.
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

    /// Joins the messages in flight, unless it is among them. A link that holds `link` messages loses its oldest.
    pub fn post(self, flying: &mut Vec<Mail<M>>, link: usize) {
        if flying.iter().any(|other| other.key == self.key) {
            return;
        }
        let on_link = |other: &Mail<M>| (other.from, other.to) == (self.from, self.to);
        if flying.iter().filter(|other| on_link(other)).count() == link {
            let oldest = flying.iter().position(on_link).expect("a link is not without room");
            flying.remove(oldest);
        }
        // Between links there is no order.
        let place = flying.partition_point(|other| (other.from, other.to) <= (self.from, self.to));
        flying.insert(place, self);
    }
}
