//! The plans that change the partitions of a class, or spread its replicas. A *resize* copies a class's keys
//! into new groups. A *replica set* (`set`) is a run of a class's partitions that have the same members.
//! *Queued writes* are those that a node has accepted during a network split, to run them later.

use super::{Builder, Observed};
use crate::members::balance::{choose_replacement, plan_replicas};
use crate::members::resize::check_not_resizing;
use crate::members::settings::{Setting, active_class};
use crate::members::{ClassChange, Failure, Kind, Step, Trust, stages};
use quorate_catalog::resize::{Phase, Size};
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{GROUP_ONE, NodeId, NodeSet, SortedMap, level};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::groups::capacity::Share;
use quorate_replica::identity::members::plan::position_of;

impl Builder<'_> {
    /// Plans a resize. `None` keeps the current number, and 0 replicas put every partition on all nodes.
    pub fn resize(
        &mut self,
        name: &str,
        partitions: Option<u32>,
        replicas: Option<u8>,
        trusted: &[MemberId],
    ) -> Result<(), Failure> {
        let catalog = &self.observed.catalog;
        let class = active_class(catalog, name)?;
        let before = catalog.size_of(class);
        let size = Size {
            partitions: partitions.unwrap_or(before.partitions),
            replicas: replicas.or(before.replicas).filter(|it| 0 < *it),
        };
        if catalog.resizing().is_some_and(|other| other.name == name)
            && self.size_in_progress().is_none_or(|it| it == size)
        {
            self.end_resize(true)?;
        }
        check_not_resizing(&self.catalog)?;
        self.use_added_shards()?;
        let class = &active_class(&self.catalog, name)?.clone();
        if self.catalog.has_size(class, size) {
            return Ok(());
        }
        self.check_catalog("a resize")?;
        self.check_may_leave_groups(class)?;
        if self.observed.level < level::V6 {
            self.check_queues(class)?;
        }
        self.check_capacity(class, [before, size])?;
        if self.catalog.is_guarded(class.first_group) {
            self.trust_copiers(class, trusted)?;
        }
        self.publish(
            self.catalog
                .begin_resize(class, size, &self.nodes, self.observed.level)
                .map_err(Failure::usage)?,
        )?;
        self.check_quorum(name)?;
        self.warn_of_resize(class, size);
        self.end_resize(true)
    }

    /// Refuses if a client depends on the present groups of the class.
    pub(super) fn check_may_leave_groups(&self, class: &Class) -> Result<(), Failure> {
        let confined = self.nodes.clients.iter().find(|client| self.catalog.class_without(client).is_some());
        if let Some(id) = confined.map(|client| client.id).filter(|_| class.first_group == GROUP_ONE) {
            return Err(Failure::usage(format!(
                "native client {id} reaches only group 1, which this change would leave without keys; run `quorate ctl members add-client --id {id}` with its key file first"
            )));
        }
        Ok(())
    }

    /// For a change that queued writes cannot follow: refuses if there are any, and warns of the nodes that may have some.
    pub(super) fn check_queues(&mut self, class: &Class) -> Result<(), Failure> {
        if let Some((node, count)) = self.observed.queued.iter().find(|(_, count)| 0 < **count) {
            let message = format!(
                "node {} holds {count} queued writes, which need the present groups; reconnect it",
                self.nodes.id_at(*node)
            );
            return Err(Failure::new(Kind::Unhealthy, message));
        }
        for node in self.nodes.nodes().without(self.observed.answering).iter() {
            let (id, name) = (self.nodes.id_at(node), &class.name);
            self.warnings.push(format!(
                "node {id} does not answer; any writes that it has queued for {name} will fail"
            ));
        }
        Ok(())
    }

    /// Checks that the nodes have space for a second copy of the class, because the old groups stay until the
    /// new ones have all keys.
    fn check_capacity(&self, class: &Class, sizes: [Size; 2]) -> Result<(), Failure> {
        if let Some([bytes, quota]) = self.observed.fullest_node.filter(|[bytes, quota]| quota < bytes) {
            return Err(Failure::usage(format!(
                "the class {} would have {} MiB on one node, but its quota is {} MiB; raise it with `quorate ctl groups set-quota`",
                class.name,
                bytes.div_ceil(1 << 20),
                quota >> 20
            )));
        }
        let hosts = self.catalog.candidates(class, &self.nodes).without(self.nodes.witnesses);
        let all = Vec::from_iter(self.observed.capacity.iter().filter(|(node, _)| hosts.contains(**node)));
        let [before, after] = sizes.map(|size| size.replicas.map_or(hosts.len() as u64, u64::from).max(1));
        let expected = |of: fn(Share) -> u64| {
            let sum: u64 = all.iter().map(|(_, capacity)| of(capacity.share(&class.name))).sum();
            sum / all.len().max(1) as u64 * after / before
        };
        let copy = Share { bytes: expected(|it| it.bytes), ram_bytes: expected(|it| it.ram_bytes) };
        match all
            .iter()
            .find_map(|(node, capacity)| Some((self.nodes.id_at(**node), capacity.lack_for(copy)?)))
        {
            Some((id, lack)) => Err(Failure::usage(format!(
                "a resize copies the class {}; for that, node {id} {lack}; add more, or delete keys",
                class.name
            ))),
            None => Ok(()),
        }
    }

    /// Checks that each node has space for the replicas that the plan gives it.
    pub fn check_new_replicas(&self) -> Result<(), Failure> {
        let Observed { catalog, membership, capacity, .. } = self.observed;
        let holders = |catalog: &Catalog, set: &Class, nodes: &Membership| match set.first_group {
            GROUP_ONE => nodes.nodes().without(nodes.witnesses),
            _ => catalog.placement(set).goal().members.without(catalog.placement(set).goal().witnesses),
        };
        let mut needs = SortedMap::<NodeId, Share>::new();
        for (set, old) in self.catalog.active().filter_map(|it| Some((it, catalog.class_of(it.first_group)?)))
        {
            let before = holders(catalog, old, membership);
            let Some((node, source)) = before.iter().find_map(|node| Some((node, capacity.get(&node)?)))
            else {
                continue;
            };
            let hosted =
                catalog.sets_of(old).iter().filter(|it| holders(catalog, it, membership).contains(node));
            let (share, count) =
                (source.share(&old.name), hosted.map(|it| u64::from(it.partitions)).sum::<u64>().max(1));
            for node in holders(&self.catalog, set, &self.nodes).without(before).iter() {
                let need = needs.entry(node).or_default();
                need.bytes += share.bytes / count * u64::from(set.partitions);
                need.ram_bytes += share.ram_bytes / count * u64::from(set.partitions);
            }
        }
        match needs.into_iter().find_map(|(node, need)| Some((node, capacity.get(&node)?.lack_for(need)?))) {
            Some((node, lack)) => Err(Failure::usage(format!(
                "for its new replicas, node {} {lack}; add more, or delete keys",
                self.nodes.id_at(node)
            ))),
            None => Ok(()),
        }
    }

    /// Records the nodes that may copy keys. Below feature level 6 nobody checks what they send, so the operator must name them.
    fn trust_copiers(&mut self, class: &Class, trusted: &[MemberId]) -> Result<(), Failure> {
        let position = |id: &MemberId| position_of(*id, &self.nodes).map_err(Failure::usage);
        let copiers: NodeSet = trusted.iter().map(position).collect::<Result<_, _>>()?;
        let is_checked = level::V6 <= self.observed.level;
        let copiers = if trusted.is_empty() && is_checked { self.nodes.nodes() } else { copiers };
        let lacks_one = |set: &&Class| {
            self.catalog.members_of(set, &self.nodes).voters().and(copiers).and(self.up()).is_empty()
        };
        if let Some(set) = self.catalog.sets_of(class).iter().find(lacks_one) {
            return Err(Failure::usage(format!(
                "one member copies the keys of {}{}; name a running one with --trust-nodes ID",
                self.catalog.title(set),
                if is_checked { "" } else { ", and could change them until all nodes are upgraded" }
            )));
        }
        self.trust(Trust::Copiers(copiers))
    }

    /// Makes new groups use the shards that the nodes have added, if all nodes run them.
    fn use_added_shards(&mut self) -> Result<(), Failure> {
        let added = &self.observed.added_shards;
        let Some(count) = added.values().min() else { return Ok(()) };
        let Some(node) = self.nodes.nodes().iter().find(|node| !added.contains_key(node)) else {
            return self.set(Setting::Shards(*count));
        };
        self.warnings.push(format!(
            "the added shards stay unused, because node {} is down or lacks them; set its node.shards",
            self.nodes.id_at(node)
        ));
        Ok(())
    }

    pub(super) fn warn_of_learners(&mut self, class: &Class) {
        let name = &class.name;
        for id in
            self.catalog.members_of(class, &self.nodes).learners.iter().map(|node| self.nodes.id_at(node))
        {
            self.warnings.push(format!("node {id} is a learner, and gets no replica of the new groups of {name}; add it again for one"));
        }
    }

    fn warn_of_resize(&mut self, class: &Class, size: Size) {
        let name = &class.name;
        self.warn_of_learners(class);
        if class.protocol.capabilities().is_byzantine() && 1 < size.partitions {
            self.warnings.push(format!(
                "{name} tolerates Byzantine nodes, so the keys of one command need the same {{hash tag}}"
            ));
        }
    }

    /// Returns the target size of the resize in progress, if there is one.
    fn size_in_progress(&self) -> Option<Size> {
        Some(self.catalog.size_of(&self.catalog.whole_of(self.catalog.resize()?.to.start)?))
    }

    /// Finishes the resize in progress, or cancels it.
    pub fn end_resize(&mut self, finishes: bool) -> Result<(), Failure> {
        let Some(class) = self.catalog.resizing() else { return Ok(()) };
        // An interrupted restore that is still copying cannot be finished, because only the command that
        // began it has the backup.
        let lacks_keys =
            self.catalog.resize().is_some_and(|it| it.restore.is_some() && it.phase == Phase::Copying);
        let size = self.size_in_progress().filter(|_| finishes && !lacks_keys);
        self.steps.push(Step::Resize(class.name.clone(), size));
        if size.is_some() {
            self.publish(self.catalog.with_phase(Some(Phase::Switched)))?;
        }
        self.publish(self.catalog.with_phase(None))
    }

    pub fn rebalance(&mut self) -> Result<(), Failure> {
        if let Some(operation) = self.catalog.sections.operations.first() {
            return Err(super::super::queue::busy(operation));
        }
        self.settle()?;
        let onto = self.nodes.voters().without(self.nodes.witnesses).and(self.up());
        for (title, from, to) in plan_replicas(&self.catalog, onto, NodeSet::default()) {
            self.move_class(stages::within(
                &self.nodes,
                &title,
                ClassChange::Replace(self.nodes.id_at(from), self.nodes.id_at(to)),
            )?)?;
        }
        self.steps.push(Step::SpreadLeaders);
        Ok(())
    }

    /// Moves the replicas of a leaving node to other nodes, so that each partition keeps its number of
    /// replicas. Skips the replicas that `spare` is allowed to take.
    pub(super) fn hand_over_replicas(
        &mut self,
        old: MemberId,
        spare: Option<MemberId>,
    ) -> Result<(), Failure> {
        let catalog = self.catalog.clone();
        let is_hosted = |set: &&Class| {
            catalog.placement(set).host(old).is_some()
                && catalog.placement(set).goal().members.contains(old.position())
                && spare.is_none_or(|spare| catalog.withholds(set, old, spare))
        };
        for set in catalog.active().filter(|set| catalog.is_spread(set)).filter(is_hosted) {
            check_not_resizing(&catalog)?;
            let title = catalog.title(set);
            match choose_replacement(
                &self.catalog,
                set,
                old.position(),
                self.catalog.candidates(set, &self.nodes).and(self.observed.up()),
            ) {
                Some(new) => self.move_class(stages::within(
                    &self.nodes,
                    &title,
                    ClassChange::Replace(old, self.nodes.id_at(new)),
                )?)?,
                None => {
                    self.warnings.push(format!("{title} loses a replica, because no other node can take it"))
                }
            }
        }
        Ok(())
    }
}
