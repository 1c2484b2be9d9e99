//! How an index spans the partitions of its class. The store knows what to ask them, and the front end how to reach them.

use super::PARTITIONS_MAX;
use crate::Op;
use crate::batch::Command;
use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_core::catalog::Class;
use quorate_core::wire::hop::Failure;
use std::pin::Pin;

/// A future that a coordinator polls.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How a command reaches its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// In the client's read mode.
    Read,
    /// As a linearizable read.
    Latest,
    /// Through the log.
    Write,
}

/// The groups of one class.
pub trait Partitions: Send {
    /// Sends one command, which may have a `SCOPE`, to each of some groups. Returns the replies in the same order.
    fn ask(
        &mut self,
        commands: Vec<(GroupId, Vec<u8>)>,
        access: Access,
    ) -> Pending<'_, Vec<Result<Bytes, Failure>>>;
}

/// Runs a command that `is_scattered` under an encoded `SCOPE`, which may be empty.
pub type Scatter = for<'a> fn(
    &'a mut dyn Partitions,
    &'a Class,
    &'a [u8],
    Command<'a>,
) -> Pending<'a, Result<Vec<u8>, Failure>>;

/// Whether the command's first argument names an index.
#[inline]
pub fn names_index(op: Op) -> bool {
    matches!(op, Op::FtCreate | Op::FtSearch | Op::FtAggregate | Op::FtInfo | Op::FtDropindex)
}

/// Whether the index of this name may span the partitions of its class. A hash tag keeps it in one.
pub fn is_scattered(class: &Class, name: &[u8]) -> bool {
    (2..=PARTITIONS_MAX).contains(&class.partitions)
        && !has_hash_tag(name)
        && !class.protocol.capabilities().is_eventual()
}

/// Whether all keys that begin with `prefix` have its hash slot.
pub fn has_hash_tag(prefix: &[u8]) -> bool {
    let tag = prefix.iter().skip_while(|byte| **byte != b'{');
    tag.skip(1).position(|byte| *byte == b'}').is_some_and(|len| 0 < len)
}
