//! [`Resize`]: the catalog's record of a change in a class's number of partitions. The class gets new groups, which take over once they have all its keys. `docs/internals/groups.md#resizing` has the protocol.
//!
//! A *replica set*, or `set`, is a run of a class's partitions that have the same members. A class with
//! several is *spread*, and the *whole* class is all of them together. A *restore* is a resize whose new
//! groups get their keys from a backup.
//!
//! ```text
//! resize   phase u8 · the first and the end of the old ids, and of the new ones, u32 each · a restore, if the top bit of the phase is set
//! ```
//!
//! Copying ends when a round of changes takes under 100 ms, or after 12 rounds. The pause ends when the
//! commands in flight are answered, or after 3 s. The old groups stay for 2 s after the switch, so that
//! replies with large values can finish.

use super::change::ChangeError;
use super::restore::Restore;
use super::sets::{SETS_MAX, check_replicas};
use super::{CATALOG_BYTES_MAX, Catalog, Class, ClassState, Configuration, Definition, GROUPS_MAX};
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::members::{Membership, array};
use std::fmt;
use std::ops::Range;

const IS_RESTORE: u8 = 1 << 7;

/// How far a resize has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// The old groups serve, and the new ones receive their keys.
    Copying,
    /// Front ends hold new commands back.
    Paused,
    /// The old groups refuse all commands.
    Frozen,
    /// The new groups serve.
    Switched,
    /// The new groups are gone, and the old ones may still be frozen.
    Cancelled,
}

/// A resize that has begun and not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resize {
    pub phase: Phase,
    /// The old groups.
    pub from: Range<u32>,
    /// The new groups.
    pub to: Range<u32>,
    /// Present if the keys come from a backup.
    pub restore: Option<Restore>,
}

/// The layout of a class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Size {
    /// The number of its groups.
    pub partitions: u32,
    /// The number of members of each group, or `None` if all groups have the same members.
    pub replicas: Option<u8>,
}

impl Resize {
    /// The name of this kind of change, for messages.
    pub fn noun(&self) -> &'static str {
        if self.restore.is_some() { "restore" } else { "resize" }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.push(self.phase as u8 | if self.restore.is_some() { IS_RESTORE } else { 0 });
        out.extend(
            [self.from.start, self.from.end, self.to.start, self.to.end].map(u32::to_le_bytes).concat(),
        );
        self.restore.iter().for_each(|restore| restore.put(out));
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Resize> {
        use Phase::*;
        let [flagged] = array(bytes)?;
        let phase =
            *[Copying, Paused, Frozen, Switched, Cancelled].get(usize::from(flagged & !IS_RESTORE))?;
        let mut id = || array(bytes).map(u32::from_le_bytes);
        let (from, to) = (id()?..id()?, id()?..id()?);
        let restore = if flagged & IS_RESTORE == 0 { None } else { Some(Restore::take(bytes)?) };
        Some(Resize { phase, from, to, restore })
    }

    pub(super) fn is_valid(&self, catalog: &Catalog) -> bool {
        let find = |ids: &Range<u32>| catalog.whole_of(ids.start).filter(|class| class.ids() == *ids);
        self.from.end <= self.to.start
            && find(&self.from).is_some_and(|old| match self.phase {
                Phase::Cancelled => catalog.classes.iter().all(|set| !self.to.contains(&set.first_group.0)),
                _ => find(&self.to).is_some_and(|new| (new.name, new.prefix) == (old.name, old.prefix)),
            })
    }
}

impl Catalog {
    /// The resize in progress.
    pub fn resize(&self) -> Option<&Resize> {
        self.sections.resize.as_ref()
    }

    /// The whole active class that has the group with this id.
    pub fn whole_of(&self, id: u32) -> Option<Class> {
        self.class_of(GroupId(id)).map(|set| self.whole(set))
    }

    /// The first old replica set of the resize in progress.
    pub fn resizing(&self) -> Option<&Class> {
        self.class_of(GroupId(self.resize()?.from.start))
    }

    /// Whether this replica set currently owns the keys with its prefix. During a resize, the old groups own
    /// them until the switch, and the new ones after it. Group 1 may own no keys: it holds the cluster's
    /// metadata, and so remains after the default class has moved to other groups.
    pub fn is_owner(&self, set: &Class) -> bool {
        match self.resize() {
            Some(resize) if resize.from.contains(&set.first_group.0) => resize.phase != Phase::Switched,
            Some(resize) if resize.to.contains(&set.first_group.0) => resize.phase == Phase::Switched,
            _ => {
                set.first_group != GROUP_ONE || self.classes[1..].iter().all(|other| !other.prefix.is_empty())
            }
        }
    }

    /// Whether the groups of this replica set refuse all keys.
    pub(super) fn is_frozen(&self, set: &Class) -> bool {
        match self.resize() {
            Some(resize) if resize.from.contains(&set.first_group.0) => {
                matches!(resize.phase, Phase::Frozen | Phase::Switched)
            }
            _ => set.first_group == GROUP_ONE && !self.is_owner(set),
        }
    }

    /// The layout of a replica set's class. The smallest set gives the number of replicas.
    pub fn size_of(&self, set: &Class) -> Size {
        let replicas =
            self.sets_of(set).iter().map(|set| self.placement(set).goal().voters().len() as u8).min();
        Size { partitions: self.whole(set).partitions, replicas: replicas.filter(|_| self.is_spread(set)) }
    }

    /// Whether a resize to this layout would change nothing.
    pub fn has_size(&self, set: &Class, size: Size) -> bool {
        self.size_of(set) == size && !self.has_newer_shards(set.first_group)
    }

    /// The voters of group 1 that may hold the data of a class.
    pub fn candidates(&self, class: &Class, nodes: &Membership) -> NodeSet {
        let (regions, voters) = (&class.locality.regions, nodes.voters().without(nodes.witnesses).iter());
        let named = self.named_nodes(class);
        voters
            .filter(|node| named.is_none_or(|named| named.contains(*node)))
            .filter(|node| !self.has_departed(nodes.id_at(*node)))
            .filter(|node| {
                regions.is_empty() || self.regions.of(*node).is_some_and(|it| regions.contains(it))
            })
            .collect()
    }

    /// The next version, unsigned, with new groups for the class that begins with `old`. Complete it with [`Catalog::deal`].
    pub fn begin_resize(
        &self,
        old: &Class,
        size: Size,
        nodes: &Membership,
        level: u64,
    ) -> Result<Catalog, String> {
        let (name, before, partitions) = (&old.name, self.whole(old).partitions, size.partitions);
        if old.protocol.capabilities().is_eventual() {
            return Err(format!(
                "the class {name:?} is eventual, so no replica can tell that it has every write; create another class, and copy the keys"
            ));
        } else if !(1..=SETS_MAX).contains(&partitions) || SETS_MAX < before {
            return Err(format!(
                "a resize from {before} to {partitions} partitions is out of range; both must be 1 to {SETS_MAX}"
            ));
        }
        self.add_successor(old, size, nodes, level, None)?.check_size()
    }

    /// The next version, with the groups that are to replace those of `old`.
    pub(super) fn add_successor(
        &self,
        old: &Class,
        size: Size,
        nodes: &Membership,
        level: u64,
        restore: Option<Restore>,
    ) -> Result<Catalog, String> {
        let (Size { partitions, replicas }, mut members) = (size, self.members_of(old, nodes));
        self.check_resize(partitions)?;
        if replicas.is_some() || self.is_spread(old) {
            members = Configuration {
                members: self.candidates(old, nodes),
                faulty: members.faulty,
                keys: members.keys,
                ..Configuration::default()
            };
        }
        if let Some(replicas) = replicas {
            let wanted = Definition {
                partitions,
                locality: old.locality.clone(),
                ..Definition::new("", old.protocol, "")
            };
            check_replicas(&wanted, members.members, replicas)?;
        }
        let (mut next, mut locality) = (self.successor(), old.locality.clone());
        locality.witnesses = members.witnesses.and(members.voters());
        let new = Class {
            first_group: self.next_group,
            partitions,
            members: members.voters(),
            faulty: members.faulty,
            memory_max: self.memory_max(old),
            level,
            operator: members.key_of(OPERATOR).or(old.operator),
            keys: members.keys.into_iter().filter(|(node, _)| *node != OPERATOR).collect(),
            dealing: None,
            locality,
            era: Default::default(),
            ..old.clone()
        };
        next.next_group.0 += partitions;
        next.sections.resize =
            Some(Resize { phase: Phase::Copying, from: self.whole(old).ids(), to: new.ids(), restore });
        // The old class's named nodes may only be inferred from its low feature level. That inference
        // fails for the new class, so record them.
        if let Some(named) = self.named_nodes(old).filter(|_| quorate_core::base::level::V6 <= level) {
            next.name_nodes(&old.name, named);
        }
        // A class has no field for its eviction policy, so its quota entry is copied.
        let cache = self
            .sections
            .quotas
            .get(&self.whole(old).first_group)
            .filter(|it| it.eviction != Default::default());
        next.sections.quotas.extend(cache.map(|quota| (new.first_group, *quota)));
        next.classes.push(new);
        next.place_last(replicas, &Vec::from_iter(nodes.nodes().iter().map(|node| nodes.id_at(node))));
        Ok(next)
    }

    /// Refuses a catalog that would be too large once it is signed. A restore needs space for a second
    /// signature.
    pub(super) fn check_size(self) -> Result<Catalog, String> {
        let switch_signature = self.restore().map_or(0, |_| self.signed_len() - self.encode().len() + 2);
        match self.signed_len() + switch_signature {
            bytes if CATALOG_BYTES_MAX < bytes => Err(ChangeError::TooLarge(bytes).to_string()),
            _ => Ok(self),
        }
    }

    /// The current members of a replica set. Those of group 1 are the cluster's nodes.
    pub fn members_of(&self, set: &Class, nodes: &Membership) -> Configuration {
        if set.first_group != GROUP_ONE {
            return self.placement(set).current.clone();
        }
        let (members, learners, witnesses) = (nodes.nodes(), nodes.learners, nodes.witnesses);
        let mut all = Configuration { members, learners, witnesses, ..Configuration::default() };
        if set.protocol.capabilities().is_byzantine() {
            all.faulty = nodes.faulty;
            all.keys.extend(nodes.members.iter().map(|member| (member.id, member.signing_key)));
            all.keys.extend(nodes.members.iter().filter_map(|member| member.key.identity_entry(member.id)));
            all.keys.push((OPERATOR, nodes.operator));
            all.keys = super::clients::with_client_keys(all.keys, &nodes.clients);
        }
        all
    }

    /// Refuses a resize while another change is unfinished, or if too few groups or group ids are left.
    fn check_resize(&self, partitions: u32) -> Result<(), String> {
        let groups = self.group_count().saturating_add(partitions);
        let ids_left = super::switch::GROUP_IDS_END.saturating_sub(self.next_group.0);
        Err(if let Some(what) = self.unfinished().first() {
            format!("{what} is unfinished; run `quorate ctl members resume` or `cancel` first")
        } else if let Some(other) = self.classes.iter().find(|class| class.state != ClassState::Active) {
            format!(
                "the class {:?} is in the state `{}`; wait for that change, or repeat it",
                other.name,
                other.state.name()
            )
        } else if GROUPS_MAX < groups {
            ChangeError::TooManyGroups(groups.into()).to_string()
        } else if ids_left < partitions {
            ChangeError::IdsExhausted(ids_left).to_string()
        } else {
            return Ok(());
        })
    }

    /// The next version, unsigned, in which the resize has this phase or has ended. The groups that it no longer needs are gone.
    pub fn with_phase(&self, phase: Option<Phase>) -> Catalog {
        let mut next = self.successor();
        let Some(resize) = next.sections.resize.take() else { return next };
        let gone = match phase {
            None if resize.phase == Phase::Switched => resize.from.clone(),
            None | Some(Phase::Cancelled) => resize.to.clone(),
            Some(_) => 0..0,
        };
        if gone.contains(&GROUP_ONE.0) {
            next.classes[0].partitions = 1;
        }
        next.classes.retain(|set| set.first_group == GROUP_ONE || !gone.contains(&set.first_group.0));
        next.placements.retain(|first, _| !gone.contains(&first.0));
        next.sections.quotas.retain(|first, _| !gone.contains(&first.0));
        next.sections.resize = phase.map(|phase| Resize { phase, ..resize });
        next.set_switch_signature(None);
        next
    }

    pub(super) fn describe_resize(&self) -> Option<String> {
        let (Resize { phase, from, to, restore }, name) = (self.resize()?, &self.resizing()?.name);
        Some(match phase {
            Phase::Cancelled => format!("cancelling the {} of {name}", self.resize()?.noun()),
            _ if restore.is_some() => format!("restoring {name} from a backup"),
            _ => format!("resizing {name} from {} to {} partitions", from.len(), to.len()),
        })
    }

    /// Refuses a change of the class with this prefix if it could touch the keys that are being copied.
    pub(super) fn check_beside_resize(&self, prefix: &str) -> Result<(), ChangeError> {
        match self.resizing().filter(|class| prefix.starts_with(&class.prefix)) {
            Some(class) => {
                let state = if self.restore().is_some() { "restoring" } else { "resizing" };
                Err(ChangeError::Overlaps { name: class.name.clone(), state })
            }
            None => Ok(()),
        }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} partition{}", self.partitions, if self.partitions == 1 { "" } else { "s" })?;
        self.replicas.map_or(Ok(()), |count| {
            write!(f, " with {count} replica{} each", if count == 1 { "" } else { "s" })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::from_hex;

    /// Never regenerate the fixture: it checks that stored catalogs stay readable.
    #[test]
    fn a_stored_resize_onto_replica_sets_and_added_shards_is_read() {
        let bytes = from_hex(include_str!("resize.hex").trim()).unwrap();
        let catalog = Catalog::decode(&bytes).unwrap();
        assert_eq!(
            catalog.resize(),
            Some(&Resize { phase: Phase::Switched, from: 1..2, to: 2..4, restore: None })
        );
        assert_eq!(catalog.size_of(&catalog.classes[1]), Size { partitions: 2, replicas: Some(2) });
        assert_eq!((catalog.shards(1), catalog.encode()), (2, bytes.clone()));
        assert!((0..bytes.len()).all(|end| Catalog::decode(&bytes[..end]).is_none()));
    }
}
