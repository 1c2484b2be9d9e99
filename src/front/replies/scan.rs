//! Chooses the groups that `KEYS` and `SCAN` visit, and defines the cursor of `SCAN`.
//!
//! A scan visits the groups by rising id. The upper half of a cursor is the group's id minus one, and the
//! lower half is that group's own cursor. So the cursors of group 1 are the store's, and a cursor means the
//! same on every node. Ids are never reused, and a resize moves keys only to higher ones, so no key gets
//! behind the cursor.
//!
//! A *step* is one call of `SCAN`. The *routes* are this node's copy of the catalog, which may lag. Before a
//! scan ends, or passes a group that is not active here, it therefore reads from group 1, which holds the
//! catalog. If the routes have changed by then, the scan repeats the step (`span`).
//!
//! On the cluster port a scan visits only the node's own groups. Its cursors then carry a *tag*, which is a
//! hash of the masters. If those change, the scan begins again and visits all groups, because the client may
//! already have finished the node that a partition has moved to.

use crate::arguments::Args;
use crate::shared::routes::Routes;
use quorate_catalog::{Class, ClassState};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_resp::Op;
use quorate_resp::glob::literal_prefix;

/// The number of groups that one call of `SCAN` visits.
const GROUPS_MAX: usize = 32;
const COUNT_DEFAULT: u64 = 10;

/// A tag has the 11 bits of a cursor from this one on. The highest stays clear for clients with signed cursors.
const TAG_SHIFT: u32 = 52;
const TAGS: u64 = 1 << 11;

/// The groups that a scan on the cluster port is to visit, and a hash of all masters.
pub(crate) type Share<'a> = (&'a dyn Fn(GroupId) -> bool, u64);

/// Returns the cursor without its tag, and the tag of the next one. That is 0 if the scan is to visit all groups.
fn untag(routes: &Routes, sent: u64, share: Option<Share<'_>>) -> (u64, u64) {
    if cursor(routes.router.catalog().next_group, 0) >> TAG_SHIFT != 0 || TAGS <= sent >> TAG_SHIFT {
        return (sent, 0);
    }
    let tag = share.map_or(0, |(_, masters)| (1 + masters % (TAGS - 1)) << TAG_SHIFT);
    match sent >> TAG_SHIFT << TAG_SHIFT {
        0 if sent != 0 => (sent, 0),
        old if sent == 0 || old == tag => (sent - old, tag),
        _ => (0, 0),
    }
}

/// The cursor that continues in `group`, at that group's cursor `within`.
pub(crate) fn cursor(group: GroupId, within: u32) -> u64 {
    u64::from(group.0 - GROUP_ONE.0) << 32 | u64::from(within)
}

/// Reads a cursor as the store does.
fn parse_cursor(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok().filter(|text| !text.starts_with('+'))?.parse().ok()
}

/// Whether group 1 can answer a `SCAN` as the client sent it. That includes an invalid cursor, for which the
/// store has the error. `is_queued` means that the command is inside `MULTI`.
pub(crate) fn is_for_group_one(routes: &Routes, cursor: &[u8], is_queued: bool) -> bool {
    let is_single = routes.groups.len() == 1;
    match parse_cursor(cursor) {
        None => is_single || !is_queued,
        Some(cursor) => is_single && (cursor >> 32 == 0 || is_queued || routes.router.catalog().version == 0),
    }
}

/// Finds an option of `SCAN` as the store does: options come in pairs, and the last of a repeated option
/// wins.
fn option<'a>(args: Args<'a>, name: &str) -> Option<&'a [u8]> {
    (2..args.len() - 1).step_by(2).rfind(|at| args.is(*at, name)).map(|at| args.at(at + 1))
}

/// The common prefix of all keys that a `KEYS` or `SCAN` can return. It is empty for other commands.
pub(crate) fn prefix(op: Op, args: Args) -> Vec<u8> {
    match op {
        Op::Keys => literal_prefix(args.at(1)),
        Op::Scan => option(args, "MATCH").map(literal_prefix).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// The classes that can hold keys which begin with `prefix`, by rising id. It includes those that are being created.
pub(crate) fn classes<'a>(routes: &'a Routes, prefix: &'a [u8]) -> impl Iterator<Item = &'a Class> {
    let owner = routes.router.class_of(prefix).first_group;
    routes.router.classes().iter().filter(move |class| {
        let is_below = class.prefix.as_bytes().starts_with(prefix);
        let is_coming = class.state == ClassState::Creating && prefix.starts_with(class.prefix.as_bytes());
        class.state != ClassState::Dropping && (class.first_group == owner || is_below || is_coming)
    })
}

/// What one call of `SCAN` does.
#[derive(Debug)]
pub(crate) struct Step {
    /// The group that the client's cursor names.
    pub from: GroupId,
    /// The groups to ask. The reply includes each one's keys if all before it are finished.
    pub groups: Vec<GroupId>,
    /// The cursor within the first group. The others begin at 0.
    pub within: u32,
    /// The cursor after all of them are finished; 0 at the end of the scan.
    pub after: u64,
    /// The cursor with which to go on if the routes change during the step.
    pub again: u64,
    /// Whether the step includes an extra read from group 1, to check that this node's routes are current.
    pub confirms: bool,
    /// What to add to the next cursor, unless that ends the scan.
    pub tag: u64,
}

impl Step {
    /// Plans a `SCAN` with a valid cursor.
    pub fn new(routes: &Routes, args: Args, share: Option<Share<'_>>) -> Step {
        let (sent, tag) = untag(routes, parse_cursor(args.at(1)).unwrap_or(0), share);
        let is_visited = |group: &GroupId| tag == 0 || share.is_some_and(|(is_own, _)| is_own(*group));
        let from = GroupId(((sent >> 32) as u32).saturating_add(GROUP_ONE.0));
        let prefix = prefix(Op::Scan, args);
        let mut wanted = option(args, "COUNT").and_then(parse_cursor).unwrap_or(COUNT_DEFAULT).max(1);
        let (mut groups, mut after, mut skips) = (Vec::new(), 0, false);
        'classes: for class in classes(routes, &prefix).filter(|class| from.0 < class.ids().end) {
            if class.state != ClassState::Active {
                skips = true;
                continue;
            }
            for group in (class.first_group.max(from).0..class.ids().end).map(GroupId).filter(is_visited) {
                if wanted == 0 || groups.len() == GROUPS_MAX {
                    after = cursor(group, 0);
                    break 'classes;
                }
                groups.push(group);
                // The local size is only a hint, so that a scan of many small groups takes few calls.
                let view = &routes.groups[&group];
                wanted = if view.is_member { wanted.saturating_sub(view.keys.get()) } else { 0 };
            }
        }
        // A scan that is confined to another class does not depend on group 1 unless its routes are in doubt.
        let is_confined = !routes.router.class_of(&prefix).prefix.is_empty();
        let is_in_doubt = skips
            || routes.router.catalog().resize().is_some()
            || routes.router.catalog().next_group <= from
            || (after == 0 && !is_confined);
        Step {
            from,
            within: if groups.first() == Some(&from) { sent as u32 } else { 0 },
            after,
            again: if from == GROUP_ONE { cursor(GroupId(GROUP_ONE.0 + 1), 0) } else { sent },
            confirms: is_in_doubt && groups.first() != Some(&GROUP_ONE),
            groups,
            tag,
        }
    }
}
