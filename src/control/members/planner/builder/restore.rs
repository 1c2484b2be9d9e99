//! Plans the restore of one class from a backup into a running cluster.

use super::Builder;
use crate::backup::class::ClassBackup;
use crate::members::resize::check_not_resizing;
use crate::members::restore::checked_class;
use crate::members::{Failure, Kind, Step};
use quorate_catalog::Class;
use quorate_catalog::resize::Phase;
use quorate_catalog::restore::Restore;
use quorate_core::base::NodeId;
use quorate_core::machine::quota::Eviction;
use quorate_replica::groups::capacity::Share;

impl Builder<'_> {
    pub fn restore(&mut self, backup: &ClassBackup) -> Result<(), Failure> {
        let name = backup.name();
        if self.catalog.restore().is_some() && self.catalog.resizing().is_some_and(|class| class.name == name)
        {
            self.end_resize(true)?;
        }
        check_not_resizing(&self.catalog)?;
        let class = &checked_class(&self.catalog, backup)?.clone();
        self.check_may_leave_groups(class)?;
        self.check_queues(class)?;
        let restore =
            Restore { sources: backup.partitions(), key: Default::default(), switch_signature: None };
        let next = self.catalog.begin_restore(class, restore, (&self.nodes, self.up()), self.observed.level);
        self.publish(next.map_err(Failure::usage)?)?;
        self.check_quorum(name)?;
        self.warn_of_learners(class);
        self.publish(self.catalog.with_phase(Some(Phase::Switched)))?;
        self.publish(self.catalog.with_phase(None))?;
        self.check_quota(name)?;
        self.check_restore_capacity(backup)?;
        self.steps.push(Step::Restore(name.into()));
        Ok(())
    }

    /// Refuses a backup that exceeds the class's quota. A class that evicts keys may exceed it
    /// by an eighth.
    fn check_quota(&mut self, name: &str) -> Result<(), Failure> {
        let Some([bytes, quota]) = self.observed.fullest_node.filter(|[bytes, quota]| quota < bytes) else {
            return Ok(());
        };
        let what = format!(
            "the backup has {} MiB of {name} for one node, but the quota is {} MiB",
            bytes.div_ceil(1 << 20),
            quota >> 20
        );
        // The backup of a full cache can have a little more than its quota.
        let evicts = self.catalog.named(name).is_some_and(|it| self.catalog.eviction(it) != Eviction::Never);
        if !evicts || quota + quota / 8 < bytes {
            return Err(Failure::usage(format!("{what}; raise it with `quorate ctl groups set-quota`")));
        }
        self.warnings.push(format!("{what}, so the class evicts some keys"));
        Ok(())
    }

    /// Checks that the nodes have space for the backup as well, because the old groups stay until the new
    /// ones serve.
    fn check_restore_capacity(&self, backup: &ClassBackup) -> Result<(), Failure> {
        let (contents, name) = (backup.summary().contents, backup.name());
        let holds = |set: &Class, node: NodeId| {
            let members = &self.catalog.placement(set).current;
            set.name == name
                && self.catalog.is_owner(set)
                && members.members.without(members.witnesses).contains(node)
        };
        for (node, capacity) in &self.observed.capacity {
            let hosted_partitions: u32 =
                self.catalog.active().filter(|set| holds(set, *node)).map(|set| set.partitions).sum();
            let part = |bytes: u64| bytes / u64::from(backup.class.partitions) * u64::from(hosted_partitions);
            if let Some(lack) =
                capacity.lack_for(Share { bytes: part(contents.bytes), ram_bytes: part(contents.ram_bytes) })
            {
                let id = self.nodes.id_at(*node);
                let message = format!(
                    "{name} is stored twice until the switch; for that, node {id} {lack}; add more, or delete keys"
                );
                return Err(Failure::new(Kind::Usage, message));
            }
        }
        Ok(())
    }
}
