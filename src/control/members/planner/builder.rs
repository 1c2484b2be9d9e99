//! [`Builder`] collects the steps of a plan, and tracks the membership and the catalog that those steps would
//! produce.
//!
//! An *operation* is a change of one node, which is recorded in the catalog while it is in progress so that
//! another command can continue it. It edits group 1's membership, and *moves* the replicas of the other
//! groups. In a protocol *with learners*, such as Raft, nodes join and leave as learners. In a
//! Byzantine-tolerant one, each edit is a single request that the operator signs.

mod layout;
mod restore;
mod settings;

use super::queue::Queue;
use super::{Observed, Plan, Step, warnings};
use crate::members::dealer::deal_with;
use crate::members::edit::{Edit, Rules};
use crate::members::mover::stages_max;
use crate::members::operator::{sign_catalog, sign_target};
use crate::members::stages::{self, Moves, Stage};
use crate::members::{Failure, Kind, Operator, Options, contended, rekey, rules};
use quorate_catalog::Catalog;
use quorate_catalog::moves::Move;
use quorate_catalog::operation::{Joiner, NewKeys, NodeChange, Operation};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, NodeSet};
use quorate_core::crypto::SigningKey;
use quorate_core::crypto::threshold::Dealing;
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use quorate_replica::identity::members::plan::{self, Action, Goal};
use quorate_runtime::config::Resolved;

pub(super) struct Builder<'a> {
    pub observed: &'a Observed,
    pub options: &'a Options,
    /// The operator that signs every step, when a replacement is signed in advance (`rehearse`).
    operator: Option<(&'a dyn Operator, &'a Resolved)>,
    /// The membership of group 1 after the steps so far.
    nodes: Membership,
    /// The catalog after the steps so far.
    catalog: Catalog,
    /// The new nodes, for which the executor waits.
    awaited: NodeSet,
    /// Whether the operations are recorded in the catalog.
    is_recorded: bool,
    steps: Vec<Step>,
    warnings: Vec<String>,
}

impl<'a> Builder<'a> {
    pub fn new(observed: &'a Observed, options: &'a Options) -> Builder<'a> {
        let (nodes, catalog) = (observed.membership.clone(), observed.catalog.clone());
        let (operator, awaited, is_recorded, steps, warnings) = Default::default();
        Builder { observed, options, operator, nodes, catalog, awaited, is_recorded, steps, warnings }
    }

    pub fn signed_by(self, operator: &'a dyn Operator, config: &'a Resolved) -> Builder<'a> {
        Builder { operator: Some((operator, config)), ..self }
    }

    pub fn into_plan(mut self) -> Plan {
        let Observed { membership, catalog, linked, .. } = self.observed;
        self.warnings.extend(warnings::redundancy(self.observed, &self.catalog, &self.nodes));
        let left = |what: &String| format!("{what} stays unfinished; run `quorate ctl members resume`");
        self.warnings.extend(self.catalog.unfinished().iter().map(left));
        Plan {
            before: catalog.tolerances(membership, *linked),
            after: self.catalog.tolerances(&self.nodes, linked.or(self.awaited)),
            up: self.up(),
            steps: self.steps,
            warnings: self.warnings,
        }
    }

    /// Returns the keys of an unfinished rotation, or else the keys that the node has generated, or else
    /// placeholders. With placeholders the plan can be checked first, so no key is generated for a refused
    /// change.
    pub fn next_keys(&mut self, id: MemberId) -> Result<NewKeys, Failure> {
        let recorded = self.catalog.sections.operations.iter().find_map(|it| match it.change {
            NodeChange::Rekey(keys) if keys.id == id => Some(keys),
            _ => None,
        });
        let old = rekey::member(id, &self.nodes)?.key;
        if recorded.is_none() && !self.observed.answering.contains(id.position()) {
            let message =
                format!("node {id} makes its own keys, but does not answer; start it, or replace it");
            return Err(Failure::new(Kind::NoConnection, message));
        }
        Ok(recorded.or(self.observed.next_keys).or(self.options.next_keys).unwrap_or_else(|| {
            self.steps.push(Step::MakeKeys(id));
            NewKeys { id, old, key: old, signing_key: SigningKey::from_entropy(old.0).public() }
        }))
    }

    /// Records the operations, and carries out those that are due.
    pub fn operate(&mut self, Queue { mut operations, due }: Queue) -> Result<(), Failure> {
        let recorded = &self.observed.catalog.sections.operations;
        if recorded.is_empty() && operations.iter().all(|operation| self.has_nothing_left(operation)) {
            return Ok(());
        }
        self.is_recorded =
            !recorded.is_empty() || (self.observed.has_catalog() && !self.is_atomic(&operations[0].change));
        for operation in &mut operations[..due] {
            operation.is_final |= self.evicted_first(&operation.change).is_some();
        }
        let must_record = self.is_recorded && operations != *recorded;
        if must_record {
            self.publish(self.catalog.with_operations(operations.clone()))?;
        }
        for operation in &operations[..due] {
            self.carry_out(operation)?;
            if self.is_recorded {
                self.publish(self.catalog.with_operations(self.catalog.sections.operations[1..].to_vec()))?;
                self.steps.push(Step::Finish(operation.change.clone()));
            }
        }
        if must_record {
            // The leader may still refuse, and that must leave no record behind.
            let changes_nothing =
                |step: &&Step| matches!(step, Step::MakeKeys(_) | Step::Check(_) | Step::HandOver(_));
            self.steps
                .insert(self.steps.iter().take_while(changes_nothing).count(), Step::Record(operations));
        }
        Ok(())
    }

    /// Whether the membership and all groups already are as the operation would leave them.
    fn has_nothing_left(&self, operation: &Operation) -> bool {
        let moves = Moves { request: Some(self.move_of(operation)), ..Moves::default() };
        let is_reached = match goal(&operation.change) {
            Some(goal) => plan::next_step(&goal, &self.nodes) == Ok(plan::Step::Done),
            None => false,
        };
        is_reached && matches!(moves.next(&self.catalog), Ok(None))
    }

    /// Whether one signed request makes the whole change. It then needs no record, and does not depend on the catalog.
    fn is_atomic(&self, change: &NodeChange) -> bool {
        !self.has_learners()
            && self.observed.has_one_group()
            && (self.options.force || !matches!(change, NodeChange::Remove(_)))
    }

    /// Returns the replaced node, if it must leave group 1 before its other groups move. In a protocol
    /// without learners a new node cannot start until it is a voter, and adding a voter while a dead member
    /// remains would raise the quorum.
    fn evicted_first(&self, change: &NodeChange) -> Option<MemberId> {
        let NodeChange::Replace(old, new) = change else { return None };
        let is_open = plan::is_member(*old, &self.nodes) && !plan::is_member(new.id, &self.nodes);
        let cannot_help = self.observed.has_one_group() || !self.observed.up().contains(old.position());
        (!self.has_learners() && is_open && cannot_help).then_some(*old)
    }

    fn carry_out(&mut self, operation: &Operation) -> Result<(), Failure> {
        let Operation { change, faulty, accepts_loss, .. } = operation;
        if let Some(old) = change.leaver() {
            self.warnings.extend(warnings::losses(self.observed, old, None, *accepts_loss)?);
        }
        if let Some(new) = change.joiner().filter(|_| !accepts_loss) {
            rules::check_position(new.id, &self.nodes, &self.catalog)
                .map_err(|why| Failure::usage(why + ", or pass --accept-data-loss"))?;
        }
        match (change, goal(change)) {
            (NodeChange::Rekey(keys), _) => {
                self.check(&Edit::Rekey(*keys));
                // The node keeps its old key until the next rotation, so the classes can change one after another.
                self.move_all(operation)?;
                self.edit(Edit::Rekey(*keys), *faulty)
            }
            // A leader that has demoted itself could not submit the remaining steps through its own replica.
            (NodeChange::Remove(id), _) if self.observed.rules.is_embedded => {
                self.edit(Edit::Remove(*id), None)
            }
            (_, Some(goal)) if self.has_learners() => self.through_learners(operation, &goal),
            _ => self.at_once(operation),
        }
    }

    /// Plans an operation in a protocol with learners: the edits of group 1 one by one, with the other groups
    /// moving before a node loses its vote, or else at the end.
    fn through_learners(&mut self, operation: &Operation, goal: &Goal) -> Result<(), Failure> {
        let (change, observed, mut has_moved) = (&operation.change, self.observed, false);
        self.awaited.extend(change.recipient().map(MemberId::position));
        // A new voter that is not running yet is *staged*: the leader promotes it later by itself. That needs
        // a cluster of one unsigned group, because the leader can neither sign a promotion nor move other
        // groups.
        let is_staged = matches!(change, NodeChange::Add(_, MemberRole::Voter | MemberRole::Witness))
            && !observed.joiner_runs
            && observed.has_one_group()
            && !observed.catalog.needs_signature(&observed.catalog);
        while let plan::Step::Submit(action, _) =
            plan::next_step(goal, &self.nodes).map_err(Failure::usage)?
        {
            let edit = match action {
                Action::Admit if is_staged => Edit::Stage(goal.clone()),
                _ if is_staged
                    && change.recipient().is_some_and(|id| self.nodes.staged.contains(id.position())) =>
                {
                    break;
                }
                _ => Edit::Towards(goal.clone(), action),
            };
            // Removing a learner is always safe, but the leader refuses it until the learner's groups have moved.
            if action != Action::Retire {
                self.next_members(&edit, None)?;
                self.check(&edit);
            }
            if action == Action::Admit {
                self.steps.extend(change.joiner().cloned().map(Step::HandOver));
            } else if change.leaver().is_some() && !std::mem::replace(&mut has_moved, true) {
                self.move_all(operation)?;
            }
            if action == Action::Retire {
                self.release(operation);
            }
            self.edit(edit, None)?;
        }
        if has_moved { Ok(()) } else { self.move_all(operation) }
    }

    /// Plans an operation in a protocol without learners: admits the new node, moves the other groups, and
    /// removes the old node.
    fn at_once(&mut self, operation: &Operation) -> Result<(), Failure> {
        let Operation { change, faulty, accepts_loss, .. } = operation;
        if let Some(new) = change.joiner() {
            if change.leaver() == Some(new.id) {
                plan::check_free(new.id, &self.nodes).map_err(Failure::usage)?;
            }
            let evicted = self.evicted_first(change);
            if let Some(old) = evicted.filter(|_| !accepts_loss) {
                warnings::check_eviction(&self.catalog, old, self.up())?;
            }
            self.edit(Edit::Admit(new.clone(), evicted), *faulty)?;
            self.awaited.insert(new.member.id);
        }
        let Some(old) = change.leaver() else { return self.move_all(operation) };
        self.next_members(&Edit::Remove(old), *faulty)?;
        self.move_all(operation)?;
        self.release(operation);
        self.edit(Edit::Remove(old), *faulty)
    }

    /// Adds the step that lets a leaving node finish its clients' writes, if that node is running.
    fn release(&mut self, operation: &Operation) {
        let runs = |id: &MemberId| {
            plan::is_member(*id, &self.nodes) && self.observed.answering.contains(id.position())
        };
        let release = |node| Step::Release { node, accepts_loss: operation.accepts_loss };
        self.steps.extend(operation.change.leaver().filter(runs).map(release));
    }

    /// Plans an edit of group 1 that is not part of an operation.
    pub fn edit_alone(&mut self, edit: &Edit) -> Result<(), Failure> {
        match (self.next_members(edit, self.options.faulty)?, edit) {
            (_, Edit::AddClient(client)) => self.set_client(edit, client.id, Some(client.signing_key)),
            (_, Edit::RemoveClient(id)) => self.set_client(edit, *id, None),
            (None, Edit::Operator(_)) => {
                Err(Failure::usage("that is already the operator key; pass another file with --to"))
            }
            _ => self.edit(edit.clone(), self.options.faulty),
        }
    }

    /// Adds a step that waits until the leader would accept `edit`, where such a check is possible.
    fn check(&mut self, edit: &Edit) {
        // Skip the check for a replacement that was signed in advance. It would need the edit's signature,
        // which the members release to healing only when the edit is due. Test the observed catalog, because
        // the planned versions are unsigned and do not show that the cluster once had a Byzantine-tolerant
        // class.
        if self.options.by_healing && self.observed.catalog.needs_signature(&self.catalog) {
            return;
        }
        // A key rotation cannot be checked in advance, because the leader refuses a key that the classes do
        // not have yet.
        if self.has_learners() && (self.observed.has_one_group() || !matches!(edit, Edit::Rekey(_))) {
            self.steps.push(Step::Check(edit.clone()));
        }
    }

    fn next_members(&self, edit: &Edit, faulty: Option<u8>) -> Result<Option<Membership>, Failure> {
        let rules = Rules { faulty, force: self.options.force, ..self.observed.rules };
        // With learners, it is enough that the members are connected to the leader. A signed change also
        // needs their admin endpoints.
        let up = if self.has_learners() { self.observed.linked.or(self.awaited) } else { self.up() };
        let next = edit.apply(&self.nodes, &rules)?;
        next.iter().try_for_each(|next| rules.check_quorum(&next.target(), up))?;
        Ok(next)
    }

    fn edit(&mut self, edit: Edit, faulty: Option<u8>) -> Result<(), Failure> {
        let Some(next) = self.next_members(&edit, faulty)? else { return Ok(()) };
        self.nodes = next.target();
        if let Some((operator, _)) = self.operator {
            self.observed.rules.request(next, Some(operator))?;
        }
        self.steps.push(Step::Members(edit, faulty));
        Ok(())
    }

    fn move_of(&self, Operation { change, faulty, .. }: &Operation) -> Move {
        if let NodeChange::Rekey(NewKeys { id, key, signing_key, .. }) = *change {
            let keyless = stages::between(&self.nodes, None, None);
            return Move {
                key: Some((id.position(), signing_key)),
                link_key: Some(key),
                faulty: *faulty,
                ..keyless
            };
        }
        let region = change.joiner().map_or(&self.observed.region, |new| &new.region).clone();
        Move { region, faulty: *faulty, ..stages::between(&self.nodes, change.leaver(), change.recipient()) }
    }

    /// Plans the moves of the other groups that an operation needs.
    fn move_all(&mut self, operation: &Operation) -> Result<(), Failure> {
        // A forced change may leave no quorum to write the catalog, and a change signed in advance must be
        // valid at any catalog version.
        let skips_catalog = !self.is_recorded
            && self.is_atomic(&operation.change)
            && (self.options.force || self.options.by_healing);
        if !self.observed.has_catalog() || skips_catalog {
            return Ok(());
        }
        match operation.change {
            NodeChange::Remove(old) => self.hand_over_replicas(old, None)?,
            NodeChange::Replace(old, Joiner { id: spare, .. }) if operation.by_healing => {
                self.catalog.check_healing(old, spare)?;
                // A replacement that is signed in advance cannot depend on which nodes are up.
                if !self.observed.catalog.needs_signature(&self.catalog) {
                    self.hand_over_replicas(old, Some(spare))?;
                }
            }
            _ => {}
        }
        let moves = Moves {
            request: Some(self.move_of(operation)),
            operation: self.is_recorded.then(|| operation.change.clone()),
            fence: (!self.is_recorded).then_some(self.catalog.version),
        };
        if canary::on(Canary::ChangeBeforeCheck) {
            self.steps.push(Step::Classes(Box::new(moves), Vec::new()));
            return Ok(());
        }
        self.move_classes(moves)
    }

    pub fn move_class(&mut self, request: Move) -> Result<(), Failure> {
        if let Some(old) = request.from {
            let (class, accepts_loss) = (request.class.as_deref(), self.options.accept_data_loss);
            self.warnings.extend(warnings::losses(self.observed, old, class, accepts_loss)?);
        }
        let (joiner, steps) = (request.to.map(|(id, _)| id), self.steps.len());
        self.awaited.extend(joiner.map(MemberId::position));
        let name = request.class.clone().unwrap_or_default();
        self.move_classes(Moves { request: Some(request), ..Moves::default() })?;
        let gets_data = |id: &MemberId| {
            let role = self
                .catalog
                .active_named(&name)
                .and_then(|it| self.catalog.placement(it).goal().role_of(id.position()));
            steps < self.steps.len() && role != Some(MemberRole::Witness)
        };
        if let Some(id) = joiner.filter(|id| self.nodes.witnesses.contains(id.position())).filter(gets_data) {
            return Err(Failure::usage(format!(
                "node {id} is the cluster's witness, and holds no data; choose another node, or add it with --role witness"
            )));
        }
        let is_down = |id: &MemberId| steps < self.steps.len() && !self.observed.up().contains(id.position());
        let Some(id) = joiner.filter(is_down) else { return Ok(()) };
        let why = format!(
            "node {id} is to host groups, but does not answer or is cut off; start it, and repeat the command"
        );
        Err(Failure::new(Kind::Unhealthy, why))
    }

    /// Finishes the moves and switches that belong to no operation.
    pub fn settle(&mut self) -> Result<(), Failure> {
        for (class, placement) in self.catalog.moving() {
            for host in
                placement.hosts.iter().filter(|it| !placement.goal().members.contains(it.node.position()))
            {
                let accepts_loss = self.options.accept_data_loss;
                self.warnings.extend(warnings::losses(
                    self.observed,
                    host.node,
                    Some(&class.name),
                    accepts_loss,
                )?);
            }
        }
        self.move_classes(Moves::default())
    }

    /// Simulates the stages of `moves`, checking each, and adds one step for all of them.
    fn move_classes(&mut self, moves: Moves) -> Result<(), Failure> {
        let mut sentences = Vec::new();
        for count in 0..stages_max(&self.catalog) {
            let Some(stage) = moves.next(&self.catalog)? else {
                self.steps.extend((0 < count).then(|| Step::Classes(Box::new(moves), sentences)));
                return Ok(());
            };
            rules::check(&self.catalog, &stage, self.up())?;
            let next = match stage {
                Stage::Begin(next) => {
                    self.publish(*next)?;
                    continue;
                }
                Stage::Reach(classes) => {
                    self.sign_targets(&classes)?;
                    stages::end_moves(&self.catalog, &classes)
                }
                Stage::EndSwitch(class) => self.catalog.end_switch(&class),
            };
            let left = next.unfinished();
            sentences.extend(self.catalog.unfinished().into_iter().filter(|what| !left.contains(what)));
            self.publish(next)?;
        }
        Err(contended())
    }

    fn sign_targets(&self, classes: &[GroupId]) -> Result<(), Failure> {
        let Some((operator, config)) = self.operator else { return Ok(()) };
        let classes = classes.iter().filter_map(|first| self.catalog.class_of(*first));
        for class in classes.filter(|class| class.is_changed_by_signature()) {
            for group in class.placed_ids() {
                sign_target(operator, config, (&self.catalog, class), GroupId(group))?;
            }
        }
        Ok(())
    }

    /// Makes `next` the simulated catalog, with its threshold keys and, when signing in advance, its
    /// signature.
    fn publish(&mut self, next: Catalog) -> Result<(), Failure> {
        let operator = self.operator.map(|(operator, _)| operator);
        self.catalog = deal_with(next, |recipients| match operator {
            Some(operator) => operator.deal(recipients),
            // These placeholder keys only prove that threshold keys can be dealt and fit into the catalog.
            // They never leave the planner.
            None => Dealing::deal(recipients, &[0; 32]),
        })?;
        operator.map_or(Ok(()), |operator| sign_catalog(operator, &mut self.catalog))
    }

    fn up(&self) -> NodeSet {
        self.observed.up().or(self.awaited)
    }

    fn has_learners(&self) -> bool {
        self.observed.rules.protocol.has_learners()
    }
}

fn goal(change: &NodeChange) -> Option<Goal> {
    Some(match change.clone() {
        NodeChange::Add(Joiner { id, member, .. }, role) => Goal::Add { id, member, role },
        NodeChange::Promote(id) => Goal::Promote(id),
        NodeChange::Remove(id) => Goal::Remove(id),
        NodeChange::Replace(old, Joiner { id, member, .. }) => Goal::Replace { old, id, member },
        NodeChange::Rekey(_) => return None,
    })
}
