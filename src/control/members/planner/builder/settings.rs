//! The plans that change a quota, the policy, the operator key or a native client.

use super::Builder;
use crate::members::settings::{Setting, active_class, check_not_rotating};
use crate::members::stages::{self, Moves};
use crate::members::{Edit, Failure, Kind, Step, Trust};
use quorate_catalog::ClassState;
use quorate_catalog::clients::client_id;
use quorate_catalog::moves::Move;
use quorate_catalog::organisations::Organisations;
use quorate_core::base::{GROUP_ONE, NodeId, level};
use quorate_core::crypto::VerifyingKey;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::machine::quota::Eviction;

impl Builder<'_> {
    pub fn set_quota(&mut self, name: &str, bytes: u64, eviction: Option<Eviction>) -> Result<(), Failure> {
        let catalog = &self.observed.catalog;
        let class = active_class(catalog, name)?;
        self.check_quorum(name)?;
        self.set(Setting::Quota(name.into(), bytes, eviction))?;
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

    pub fn set_organisations(&mut self, all: &Organisations) -> Result<(), Failure> {
        self.check_catalog("a change of organisations")?;
        let key =
            all.operator().ok_or_else(|| Failure::usage("the organisations' delegate keys are invalid"))?;
        let why = if self.has_learners() {
            "its default class tolerates only crashes, so one node could stop or falsify it; restore a backup into a PBFT cluster"
        } else if self.catalog.policy().is_none() {
            "zero trust is off; run `quorate ctl trust enable` first"
        } else if self.observed.level < level::V6 {
            "it needs feature level 6; upgrade all nodes"
        } else {
            if self.catalog.sections.rotations.pending.as_ref().is_some_and(|it| it.new != key) {
                check_not_rotating(&self.catalog)?;
            }
            self.set(Setting::Organisations(all.clone()))?;
            return if self.catalog.sections.governance.next.is_some() {
                self.rotate_operator(key)
            } else {
                Ok(())
            };
        };
        Err(Failure::usage(format!("organisations cannot govern this cluster: {why}")))
    }

    /// Plans the replacement of the operator key. The old key stays in force for the catalog until every
    /// group has the new one, so it signs all steps but the last.
    pub fn rotate_operator(&mut self, new: VerifyingKey) -> Result<(), Failure> {
        let catalog = &self.observed.catalog;
        if !self.has_learners()
            && self.observed.has_one_group()
            && catalog.sections.rotations == Default::default()
            && self.catalog.sections.governance.next.is_none()
        {
            return self.edit(Edit::Operator(new), self.options.faulty);
        }
        let old = if self.has_learners() { self.observed.rules.operator } else { Some(self.nodes.operator) };
        let none = "the cluster has no operator key; make one with `quorate keygen`, and set `cluster.operator` on every node";
        self.set(Setting::BeginRotation(old.ok_or_else(|| Failure::usage(none))?, new))?;
        if self.catalog.sections.rotations.pending.is_none() {
            return Ok(());
        }
        let request = Move { key: Some((OPERATOR, new)), ..stages::between(&self.nodes, None, None) };
        self.move_classes(Moves { request: Some(request), ..Moves::default() })?;
        // A crash-tolerant group 1 needs an edit only if its membership is signed, which the initial one is
        // not.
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

    /// Adds or removes a native client's key. Group 1 changes first, so that a client with a revoked key is
    /// disconnected at once.
    pub(super) fn set_client(
        &mut self,
        edit: &Edit,
        id: NodeId,
        key: Option<VerifyingKey>,
    ) -> Result<(), Failure> {
        crate::members::resize::check_not_resizing(&self.catalog)?;
        self.edit(edit.clone(), self.options.faulty)?;
        if !self.observed.has_one_group() {
            let (vacates, key) = (key.is_none(), Some((client_id(id), key.unwrap_or_default())));
            let request = Move { key, vacates, ..stages::between(&self.nodes, None, None) };
            self.move_classes(Moves { request: Some(request), ..Moves::default() })?;
        }
        let unchanged = "this would change nothing; `quorate ctl members` lists the native clients, and `quorate ctl members charter` exports the epoch certificate chain";
        if self.steps.is_empty() && !self.options.by_proposal {
            Err(Failure::usage(unchanged))
        } else {
            Ok(())
        }
    }

    pub fn trust(&mut self, change: Trust) -> Result<(), Failure> {
        self.check_catalog("zero trust")?;
        crate::members::resize::check_not_resizing(&self.catalog)?;
        let policy = change.apply(&self.catalog)?;
        if self.catalog.policy().is_none() {
            self.check_may_distrust()?;
        }
        if let Trust::Rules(id, _) = change
            && self.nodes.clients.iter().all(|client| client.id != id)
        {
            self.warnings
                .push(format!("there is no native client {id} yet; the rules apply once it is added"));
        } else if matches!(change, Trust::Enable(_)) && self.nodes.clients.is_empty() {
            self.warnings.push("nobody can write to Byzantine-tolerant classes until you run `quorate ctl members add-client`".into());
        }
        for id in self.nodes.nodes().without(self.up()).iter().map(|node| self.nodes.id_at(node)) {
            self.warnings
                .push(format!("node {id} is down or cut off, and follows the change once it has caught up"));
        }
        self.steps.push(Step::Trust(change));
        self.publish(self.catalog.with_policy(policy))
    }

    /// Refuses to turn on zero trust unless the cluster is ready for it.
    fn check_may_distrust(&self) -> Result<(), Failure> {
        let (catalog, clients) = (&self.catalog, &self.nodes.clients);
        let why = if let Some(what) = catalog.unfinished().first() {
            format!("{what} is unfinished; run `quorate ctl members resume` first")
        } else if let Some(class) = catalog.classes.iter().find(|class| class.state != ClassState::Active) {
            format!("the class {:?} is {}; repeat that command first", class.name, class.state.name())
        } else if let Some(client) = clients.iter().find(|client| catalog.class_without(client).is_some()) {
            format!(
                "native client {0} reaches only group 1; run `quorate ctl members add-client --id {0}` with its key file first",
                client.id
            )
        } else {
            return Ok(());
        };
        Err(Failure::usage(why))
    }

    pub(super) fn check_quorum(&self, name: &str) -> Result<(), Failure> {
        let mut all = self.catalog.active().zip(self.catalog.tolerances(&self.nodes, self.up()));
        let Some((_, short)) = all.find(|(set, it)| set.name == name && it.may_fail.is_none()) else {
            return Ok(());
        };
        let (title, up, voters) = (short.class, short.reachable, short.voters);
        Err(Failure::new(
            Kind::Unhealthy,
            format!(
                "the group {title:?} has no quorum: {up} of {voters} voters are reachable; start its members"
            ),
        ))
    }

    pub(super) fn check_catalog(&self, what: &str) -> Result<(), Failure> {
        if self.observed.has_catalog() {
            return Ok(());
        }
        Err(Failure::new(
            Kind::Unhealthy,
            format!(
                "{what} needs the catalog of classes, which only a quorum can read; start the nodes that are down"
            ),
        ))
    }

    pub(super) fn set(&mut self, setting: Setting) -> Result<(), Failure> {
        self.check_catalog(&setting.to_string())?;
        let Some(next) = setting.apply(&self.catalog, None)? else { return Ok(()) };
        self.steps.push(Step::Set(setting));
        self.publish(next)
    }
}
