//! Collects commands into batches, within the limits on their size, their replies and their order.

pub(crate) mod contents;
pub(crate) mod destination;
pub(crate) mod gather;
pub(crate) mod reply_size;
pub(crate) mod search;
pub(crate) mod sequence;
