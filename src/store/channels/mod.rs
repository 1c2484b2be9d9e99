//! `PUBLISH` and keyspace notifications. Both only record an event, which the host passes to the front ends of its node.

mod events;

pub(crate) use events::{Class, Events};
