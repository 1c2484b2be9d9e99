//! Finds the group of a command, by its keys and by the connection's transaction.

use super::groups::{FIRST, Handle};
use super::{Session, SessionContext};
use crate::arguments::Args;
use crate::batching::destination::Destination;
use crate::batching::search;
use crate::replies::scan;
use quorate_catalog::Router;
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_resp::Op;
use quorate_resp::command::keys;
use quorate_resp::coordination::search::{is_scattered, names_index};

pub(crate) const CROSS_KEYS: &str = "CROSSSLOT Keys in request don't belong to the same group; send one command per group, \
                                     or use keys with the same prefix and {hash tag}";
pub(crate) const CROSS_TRANSACTION: &str = "CROSSSLOT Keys in transaction don't belong to the same group; watch and use only \
                                            keys with the same prefix and {hash tag}";
const SPANS_IN_TRANSACTION: &str = "CROSSSLOT This command spans several groups; send it outside MULTI";

/// Where a command goes.
pub(crate) enum Target {
    Group(Handle),
    /// It is split into one part for each group (`span`).
    Several,
    /// It gets this error.
    Refused(&'static str),
}

/// The group that owns all keys of a command. A script without keys goes to the default class's first group,
/// and any other command without keys to group 1. `None` if the command concerns several groups. `args`
/// follow the name.
#[inline]
pub(crate) fn owner<'a>(
    router: &Router,
    op: Op,
    mut args: impl Iterator<Item = &'a [u8]> + Clone,
) -> Option<GroupId> {
    match op.key_layout() {
        keys::ONE
            if names_index(op)
                && args.clone().take(1).any(|name| is_scattered(router.class_of(name), name)) =>
        {
            None
        }
        keys::ONE => args.next().map(|key| router.group_of(key)),
        keys::EVERY => None,
        _ => {
            let mut groups = op.keys(args).map(|key| router.group_of(key));
            let group = groups.next().unwrap_or_else(|| match op {
                Op::Eval | Op::Evalsha | Op::EvalRo | Op::EvalshaRo => router.class_of(b"").first_group,
                _ => GROUP_ONE,
            });
            groups.all(|other| other == group).then_some(group)
        }
    }
}

impl Session {
    /// Routes a command for the store whose number of arguments is valid.
    #[inline(always)]
    pub(crate) fn route(&mut self, context: &mut SessionContext, op: Op, args: Args) -> Target {
        if context.groups.is_single()
            && !matches!(
                op,
                Op::Scan
                    | Op::Keys
                    | Op::Dbsize
                    | Op::FtList
                    | Op::FtAggregate
                    | Op::FtHybrid
                    | Op::FtCursor
                    | Op::FtExplain
                    | Op::FtProfile
            )
        {
            return Target::Group(FIRST);
        }
        match self.find_group(context, op, args) {
            Ok(Some(group)) => Target::Group(context.groups.select(group)),
            Ok(None) => Target::Several,
            Err(error) => Target::Refused(error),
        }
    }

    /// The destination of a command: a group, or a class's coordinator. `None` if the command must be split
    /// into one part for each group.
    fn find_group(
        &mut self,
        context: &mut SessionContext,
        op: Op,
        args: Args,
    ) -> Result<Option<Destination>, &'static str> {
        let of_index = if names_index(op) { context.class_for_index(op, args) } else { None };
        let Some(routes) = context.groups.routes() else { return Ok(Some(GROUP_ONE.into())) };
        let is_queued = self.transaction.is_some();
        if op == Op::FtCreate && !search::is_reachable(&routes.router, of_index.is_some(), args.from(1)) {
            return Err(search::CROSS_INDEX);
        }
        if of_index.is_some() && !is_queued {
            return Ok(of_index);
        }
        if op == Op::Scan && scan::is_for_group_one(routes, args.at(1), is_queued) {
            return Ok(Some(GROUP_ONE.into()));
        }
        // A node whose catalog lags may wrongly believe that group 1 is the only group. Splitting the command
        // (`span`) detects that, but would cost a pipeline one round trip per command.
        let is_direct =
            is_queued || self.in_flight.partitions.has_more || self.settings.read_mode.allows_stale();
        if op.key_layout() == keys::EVERY && op != Op::Scan && context.groups.is_single() && is_direct {
            return Ok(Some(GROUP_ONE.into()));
        }
        if op == Op::Exec || matches!(op, Op::Watch | Op::Publish | Op::Spublish) && is_queued {
            return Ok(self.transaction_group(context)?.or(Some(GROUP_ONE.into())));
        }
        let owner = owner(&routes.router, op, args.from(1)).map(Destination::Group);
        let can_split = op.key_layout() == keys::EVERY || matches!(op, Op::Mget | Op::Exists | Op::Touch);
        let owner = match owner {
            // Keys in several partitions go to the coordinator, except for a stale read, which must not need
            // a quorum and so takes no locks.
            None if is_queued || !can_split || !self.settings.read_mode.allows_stale() => {
                context.class_for(op, &Vec::from_iter(args.from(1)))?
            }
            owner => owner,
        };
        match owner {
            None if !can_split => Err(CROSS_KEYS),
            None if is_queued => Err(SPANS_IN_TRANSACTION),
            Some(group) if is_queued || op == Op::Watch => match self.transaction_group(context)? {
                Some(bound) => context
                    .join(bound, group)
                    .map(|both| if is_queued { Some(both) } else { owner })
                    .ok_or(CROSS_TRANSACTION),
                None => Ok(owner),
            },
            _ => Ok(owner),
        }
    }
}
