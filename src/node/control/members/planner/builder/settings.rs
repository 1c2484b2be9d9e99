//! The plans that change a quota or the operator key.

use super::Builder;
use crate::control::members::settings::{Setting, active_class};
use crate::control::members::stages::{self, Moves};
use crate::control::members::{Edit, Failure, Kind, Step};
use quorate_core::base::{GROUP_ONE, level};
use quorate_core::catalog::moves::Move;
use quorate_core::crypto::VerifyingKey;
use quorate_core::crypto::sign::OPERATOR;

impl Builder<'_> {
    pub fn set_quota(&mut self, name: &str, bytes: u64) -> Result<(), Failure> {
        let catalog = &self.observed.catalog;
        let (class, tolerances) = (active_class(catalog, name)?, catalog.tolerances(&self.nodes, self.up()));
        if let Some(short) = tolerances.iter().find(|it| it.class == name && it.may_fail.is_none()) {
            let (up, voters) = (short.reachable, short.voters);
            let message = format!(
                "the group {name:?} has no quorum: {up} of {voters} voters are reachable; start its members"
            );
            return Err(Failure::new(Kind::Unhealthy, message));
        }
        self.set(Setting::Quota(name.into(), bytes))?;
        let (capabilities, members) = (class.protocol.capabilities(), &catalog.placement(class).current);
        let replicas = if capabilities.is_eventual() {
            members.members.and(self.up()).len()
        } else if capabilities.is_byzantine() {
            usize::from(if class.first_group == GROUP_ONE { self.nodes.faulty } else { members.faulty }) + 1
        } else {
            1
        };
        self.steps.push(Step::AwaitQuota(name.into(), replicas));
        Ok(())
    }

    /// The old key stays in force for the catalog until every group has the new one, so it signs all steps but the last.
    pub fn rotate_operator(&mut self, new: VerifyingKey) -> Result<(), Failure> {
        let catalog = &self.observed.catalog;
        if !self.has_learners()
            && self.observed.has_one_group()
            && catalog.sections().rotations == Default::default()
        {
            return self.edit(Edit::Operator(new), self.options.faulty);
        }
        let old = if self.has_learners() { self.observed.rules.operator } else { Some(self.nodes.operator) };
        let none = "the cluster has no operator key; make one with `quorate keygen`, and set `cluster.operator` on every node";
        self.set(Setting::BeginRotation(old.ok_or_else(|| Failure::usage(none))?, new))?;
        if self.catalog.sections().rotations.pending.is_none() {
            return Ok(());
        }
        let request = Move { key: Some((OPERATOR, new)), ..stages::between(&self.nodes, None, None) };
        self.move_classes(Moves { request: Some(request), ..Moves::default() })?;
        // The initial members of a crash-tolerant group 1 need no approval.
        if !self.has_learners() || (0 < self.nodes.epoch && catalog.needs_signature(catalog)) {
            self.edit(Edit::Operator(new), None)?;
        }
        let down = self.nodes.nodes().without(self.observed.linked);
        for id in down.iter().map(|node| self.nodes.id_at(node)) {
            self.warnings.push(format!(
                "node {id} is down or cut off, and accepts the old key until it has caught up"
            ));
        }
        self.set(Setting::EndRotation(new))
    }

    fn set(&mut self, setting: Setting) -> Result<(), Failure> {
        let (needed, level) = (level::METERING, self.observed.level);
        if level < needed {
            return Err(Failure::usage(format!(
                "{setting} needs feature level {needed}, but the cluster is at level {level}; upgrade every node, and see `quorate ctl feature-level`"
            )));
        }
        let Some(next) = setting.apply(&self.catalog, None)? else { return Ok(()) };
        self.steps.push(Step::Set(setting));
        self.publish(next)
    }
}
