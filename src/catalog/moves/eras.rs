//! Changes the members of classes whose consensus core has fixed members and keys
//! (`Capabilities::changes_keys_by_era`). Such a class restarts its groups in a new *era*, as for a protocol
//! switch.
//!
//! A change of members is a *move*, and the new membership is its *target*. The catalog version that gives
//! such a class its target also begins an era with those members. The old members stop the log at a final
//! slot, those that stay continue from the state at that slot, and a new member fetches it. A move changes
//! one member, so at least 2f holders of that state stay.

use super::MoveError;
use crate::regions::Regions;
use crate::switch::Era;
use crate::{Catalog, Class, Configuration, Placement};
use quorate_core::base::{NodeId, NodeSet};

impl Class {
    /// Whether the quorums of its protocol, or of the one that it is switching from, consist of regions.
    pub fn counts_regions(&self) -> bool {
        self.protocol.capabilities().needs_regions()
            || self.era.previous.as_deref().is_some_and(Class::counts_regions)
    }

    /// The class in the era that begins with the target of `placement`.
    pub(super) fn moved(&self, placement: &Placement) -> Class {
        let Configuration { members, faulty, keys, retired, wide_ids, .. } = placement.goal().clone();
        let era = Era { retired, wide_ids, ..self.next_era(&placement.current) };
        Class { members, faulty, keys, era, ..self.clone() }
    }
}

impl Catalog {
    /// Explains why `class` could not stop its log, or not serve afterwards, with only the nodes in
    /// `answering`. `None` if it could, or if neither era's quorums consist of regions. Call it on the
    /// version that begins the move or the switch, because a stopped log never reopens.
    pub fn era_shortage(&self, class: &Class, answering: NodeSet) -> Option<String> {
        let previous = class.era.previous.as_deref()?;
        let shortage = |class: &Class, which: &str| {
            class.protocol.capabilities().needs_regions().then_some(())?;
            let (total, up) = (class.members.len(), class.members.and(answering).len());
            let regions = self.regions.split(class.members);
            let served = regions.iter().filter(|nodes| nodes.len() < 2 * nodes.and(answering).len()).count();
            let quorum = |count: usize| count - count.saturating_sub(1) / 3;
            if up < quorum(total) {
                Some(format!("needs {} of its {total} {which} members, but {up} answer", quorum(total)))
            } else {
                let needed = quorum(regions.len());
                (served < needed).then(|| {
                    format!(
                        "needs a majority of its {which} members in {needed} regions, but has one in {served}"
                    )
                })
            }
        };
        let why = shortage(previous, "present").or_else(|| shortage(class, "next"))?;
        Some(format!("the class {:?} {why}; start or replace the members that are down first", class.name))
    }

    /// Whether this node hosts a class whose quorums consist of regions. Its region must then not change.
    pub(super) fn relies_on_region(&self, position: NodeId) -> bool {
        let mut regional = self.active().filter(|class| class.counts_regions());
        regional.any(|class| self.placement(class).positions().contains(position))
    }
}

/// Refuses target members that could not tolerate one faulty region. The error names the regions in which the
/// new node would do.
pub(super) fn check_spread(
    regions: &Regions,
    class: &Class,
    before: &Placement,
    after: &Placement,
) -> Result<(), MoveError> {
    let members = after.goal().members;
    let is_spread = |regions: &Regions| regions.check_spread(class.protocol.name(), members).is_ok();
    if is_spread(regions) {
        return Ok(());
    }
    let class = class.name.clone();
    let Some(node) = after.hosts.iter().map(|host| host.node).find(|node| before.host(*node).is_none())
    else {
        return Err(MoveError::TooFewMembers {
            class,
            count: members.len(),
            faulty: regions.exposed(members) as u8,
        });
    };
    let would_do = |name: &&str| {
        let mut moved = regions.clone();
        moved.set(node.position(), Some(name.to_string()));
        is_spread(&moved)
    };
    let names: Vec<&str> = regions.names().into_iter().chain(["a new region"]).filter(would_do).collect();
    if names.is_empty() {
        return Err(MoveError::TooFewMembers {
            class,
            count: members.len(),
            faulty: regions.exposed(members) as u8,
        });
    }
    Err(MoveError::Region {
        class,
        node,
        found: regions.describe(node.position()),
        allowed: names.join(" or "),
    })
}
