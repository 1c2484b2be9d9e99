//! Splits a command that spans groups into one *part* for each group. `replies::merge` joins the replies.
//!
//! The command stays at the front of the connection's input until all its parts are submitted, at most
//! `PARTS_MAX` at a time. Each part counts as a command of the connection, so the usual limits on batches and
//! replies apply to it.
//!
//! A command without keys also waits for the answers, to *confirm the routes*, which are this node's copy of
//! the catalog. Group 1 holds the catalog, so once it has answered, this node knows every group that existed
//! when the command arrived. The command then visits the groups that have appeared meanwhile.
//!
//! A listing such as `KEYS` is repeated if it has seen half of a transaction. Each group replies with a
//! number, its *balance*, and the balances sum to zero unless that has happened (`coordinator::listing`). In
//! the repetition, a class that allows transactions across partitions is read through the coordinator, which
//! excludes them meanwhile.

use super::slots::OwnGroups;
use super::{CommandCounts, Refusal, Session, SessionContext, Stop, Submission, Taken};
use crate::arguments::Args;
use crate::batching::destination::Coordination;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::replies::merge::{End, Layout};
use crate::replies::plan::{Plan, SpanPlan};
use crate::replies::scan::{self, Step};
use crate::shared::routes::Routes;
use quorate_catalog::{Class, ClassState};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GROUP_ONE, GroupId, Prng};
use quorate_core::limits::is_client;
use quorate_resp::Op;
use quorate_resp::acl::{UNSIGNED, client_refusal, client_user};
use quorate_resp::command::Command;
use quorate_resp::coordination::balance;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::iter::{empty, once};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of unanswered parts of one command.
pub(crate) const PARTS_MAX: u64 = 64;
/// The number of groups among which `RANDOMKEY` draws by size.
const DRAWN_MAX: usize = 64;
/// Only a front end without a coordinator repeats a listing more than once.
const REPEATS_MAX: u8 = 16;
const CONTENDED: &str =
    "TRYAGAIN transactions across partitions kept committing while the command ran; try again, or use SCAN";
const DROPPED: &str = "TRYAGAIN a group was dropped while the command ran; try again";

/// A spanning command that is not yet submitted in full.
#[derive(Debug)]
pub(crate) struct Span {
    command: &'static Command,
    op: Op,
    work: Work,
    /// The routes by which `work` was planned.
    routes: Arc<Routes>,
    /// The groups to which a listing on the cluster port is confined.
    own: Option<OwnGroups>,
    /// The client wants no reply (`CLIENT REPLY`).
    is_silent: bool,
    /// A group was left out because it is down.
    has_skipped: bool,
    /// How often the listing has been restarted.
    repeats: u8,
    /// How many commands the connection had accepted before the first part (`Output::planned`).
    start: u64,
    /// The command cannot go on before this many of the connection's commands are answered.
    pub resume_at: u64,
}

/// The parts that remain to be submitted.
#[derive(Debug)]
enum Work {
    /// The group and index of each key, sorted. Those before `next` are submitted.
    Keys { keys: Vec<(GroupId, u32)>, next: usize },
    /// The groups that have yet to get the command as it is.
    Groups(VecDeque<Range<u32>>),
    /// `RANDOMKEY` tries this randomly drawn group before it asks all groups.
    Draw(Option<GroupId>),
    /// `step.groups` before `next` are submitted.
    Scan { step: Step, next: usize },
}

impl Work {
    fn new(routes: &Routes, op: Op, args: Args, own: Option<&OwnGroups>, random: &mut Prng) -> Work {
        match op {
            Op::Mget | Op::Exists | Op::Touch => {
                let mut keys: Vec<_> = args.from(1).map(|key| routes.router.group_of(key)).zip(0..).collect();
                keys.sort_unstable();
                Work::Keys { keys, next: 0 }
            }
            Op::Scan => {
                let is_own = |group| own.is_some_and(|own| own.contains(group));
                let share = own.map(|own| (&is_own as _, own.fingerprint));
                Work::Scan { step: Step::new(routes, args, share), next: 0 }
            }
            Op::Randomkey => Work::Draw(Some(draw(routes, random))),
            _ => Work::groups(routes, None, op, args),
        }
    }

    /// The groups of `routes` that the command concerns and that `visited` lacks.
    fn groups(routes: &Routes, visited: Option<&Routes>, op: Op, args: Args) -> Work {
        let prefix = scan::prefix(op, args);
        let is_visited = |group| visited.is_some_and(|routes| routes.router.class_with(group).is_some());
        let classes = scan::classes(routes, &prefix);
        let new = classes.filter(|class| class.state == ClassState::Active && !is_visited(class.first_group));
        // Group 1 confirms the routes even if it has no keys.
        let confirms = visited.is_none()
            && routes.router.class_with(GROUP_ONE).is_none()
            && routes.router.class_of(&prefix).prefix.is_empty();
        Work::Groups(
            confirms
                .then_some(GROUP_ONE.0..GROUP_ONE.0 + 1)
                .into_iter()
                .chain(new.map(|class| class.ids()))
                .collect(),
        )
    }

    /// The group of the next part.
    fn next(&self) -> Option<GroupId> {
        match self {
            Work::Keys { keys, next } => keys.get(*next).map(|(group, _)| *group),
            Work::Groups(ranges) => ranges.front().map(|range| GroupId(range.start)),
            Work::Draw(group) => *group,
            Work::Scan { step, .. } if step.confirms => Some(GROUP_ONE),
            Work::Scan { step, next } => step.groups.get(*next).copied(),
        }
    }

    /// Passes over the part for `group`, which `next` has returned.
    fn advance(&mut self, group: GroupId) {
        match self {
            Work::Keys { keys, next } => *next += keys_of(&keys[*next..], group).len(),
            Work::Groups(ranges) if ranges[0].len() == 1 => drop(ranges.pop_front()),
            Work::Groups(ranges) => ranges[0].start += 1,
            Work::Draw(group) => *group = None,
            Work::Scan { step, .. } if step.confirms => step.confirms = false,
            Work::Scan { next, .. } => *next += 1,
        }
    }
}

/// Whether the command must fail if a group is unavailable. Other commands skip such groups. That includes
/// loading a script: libraries do so before they use one key, whose own group reports its outage.
pub(crate) fn needs_every_group(op: Op, args: Args) -> bool {
    match op {
        Op::Script => args.is(1, "FLUSH"),
        Op::Randomkey => false,
        _ => true,
    }
}

/// In zero-trust mode, the error that a Byzantine-tolerant class would give to this flush. It is checked
/// first, because the flush would otherwise fail after emptying the other classes.
fn refused_flush(
    context: &SessionContext,
    routes: &Routes,
    (command, op): (&Command, Op),
    args: Args,
) -> Option<String> {
    let catalog = routes.router.catalog();
    let policy = catalog
        .policy()
        .filter(|_| !op.is_read() && needs_every_group(op, args) && catalog.has_byzantine_group())?;
    if !is_client(context.view.node) {
        return Some(UNSIGNED.into());
    }
    let user = client_user(context.view.node, policy.writers.rules.get(&context.view.node)?);
    user.check(command, args.from(1)).err().map(|denial| client_refusal(&user, &denial))
}

/// Whether `SCRIPT` leaves out `group`. In zero-trust mode a node cannot write to a Byzantine-tolerant group
/// on its own. So a script that is loaded at a node goes only to the crash-tolerant classes, if there are
/// any.
fn skips_scripts(context: &SessionContext, routes: &Routes, group: GroupId) -> bool {
    let is_open =
        |class: &Class| class.state == ClassState::Active && !class.protocol.capabilities().is_byzantine();
    routes.router.catalog().is_guarded(group)
        && !is_client(context.view.node)
        && routes.router.classes().iter().any(is_open)
}

/// The leading entries of `keys` that belong to `group`.
fn keys_of(keys: &[(GroupId, u32)], group: GroupId) -> &[(GroupId, u32)] {
    &keys[..keys.partition_point(|(other, _)| *other == group)]
}

/// Draws one of `DRAWN_MAX` consecutive groups from a random start, weighted by their numbers of keys. A
/// group of unknown size counts like the largest.
fn draw(routes: &Routes, random: &mut Prng) -> GroupId {
    let start = GroupId(random.below(routes.router.catalog().next_group.0.into()) as u32);
    let groups = routes
        .groups
        .range(start..)
        .chain(routes.groups.range(..start))
        .filter(|(id, _)| routes.router.class_with(**id).is_some())
        .take(DRAWN_MAX);
    let largest = groups.clone().map(|(_, view)| view.keys.get()).max().unwrap_or(0).max(1);
    let (mut drawn, mut total) = (GROUP_ONE, 0);
    for (group, view) in groups {
        let weight = if view.is_member { view.keys.get() } else { largest };
        total += weight;
        if 0 < weight && random.below(total) < weight {
            drawn = *group;
        }
    }
    drawn
}

impl Session {
    /// Takes a command that `route` found to span groups.
    pub(crate) fn begin_span(
        &mut self,
        context: &mut SessionContext,
        command: &'static Command,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        if !self.in_flight.sequence.may_leave(counts.answered) {
            return Taken::Not(Stop::Waiting);
        }
        let routes = context.groups.routes().expect("only routes name several groups").clone();
        if let Some(error) = refused_flush(context, &routes, (command, op), args) {
            return self.refuse(context, command, &error);
        }
        let is_confined = self.cluster_client.is_some() && matches!(op, Op::Scan | Op::Keys | Op::Dbsize);
        let own = if is_confined { OwnGroups::of(context) } else { None };
        let work = Work::new(&routes, op, args, own.as_ref(), &mut context.random);
        context.flush_replies();
        context.plans.push(Plan::Span(SpanPlan::begin(op, needs_every_group(op, args))));
        let (is_silent, start) = (self.output.is_silent(), self.output.planned);
        let span = Span {
            command,
            op,
            work,
            routes,
            own,
            is_silent,
            has_skipped: false,
            repeats: 0,
            start,
            resume_at: 0,
        };
        self.continue_span(context, Box::new(span), args, counts)
    }

    /// Submits further parts. Keeps `span` in the session unless the command is complete.
    pub(crate) fn continue_span(
        &mut self,
        context: &mut SessionContext,
        mut span: Box<Span>,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let error = match self.submit_parts(context, &mut span, args, counts) {
            Ok(()) => None,
            Err(Refusal::Error(error)) => Some(error),
            Err(Refusal::Wait(stop)) => {
                self.current.span = Some(span);
                return Taken::Not(stop);
            }
        };
        self.end_span(context, *span, error);
        Taken::Yes
    }

    /// Plans the reply. `error` is why the remaining parts were not submitted.
    pub(crate) fn end_span(
        &mut self,
        context: &mut SessionContext,
        span: Span,
        error: Option<Cow<'static, str>>,
    ) {
        let has_new_routes = context.groups.routes().is_some_and(|routes| !Arc::ptr_eq(routes, &span.routes));
        let layout = match span.work {
            Work::Keys { keys, .. } => Layout::Positions(keys.into_iter().map(|(_, index)| index).collect()),
            Work::Scan { step, .. } => Layout::Scan { step, has_new_routes },
            _ if span.has_skipped => Layout::Partial,
            Work::Groups(_) | Work::Draw(_) => Layout::Plain,
        };
        context.plans.push(Plan::Span(SpanPlan::end(End { layout, error, is_silent: span.is_silent })));
        self.output.planned += 1;
    }

    /// Returns `Ok` when no further part is needed. The context then has space for one more plan.
    fn submit_parts(
        &mut self,
        context: &mut SessionContext,
        span: &mut Span,
        args: Args,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        loop {
            if !context.has_space() {
                return Err(Refusal::Wait(Stop::Full));
            }
            if span.start < self.flow.last_decisive() {
                return Ok(());
            }
            let routes = context.groups.routes().expect("a span has routes");
            let unanswered = self.output.planned - counts.answered.max(span.start);
            match (span.work.next(), &span.work) {
                (Some(group), Work::Groups(_))
                    if span.own.as_ref().is_some_and(|own| !own.contains(group)) =>
                {
                    span.work.advance(group)
                }
                (Some(_), _) if PARTS_MAX <= unanswered => {
                    span.resume_at = self.output.planned - PARTS_MAX / 2;
                    return Err(Refusal::Wait(Stop::Waiting));
                }
                (Some(group), _) if context.is_down(group) && !needs_every_group(span.op, args) => {
                    span.work.advance(group);
                    span.has_skipped = true;
                }
                (Some(group), _) if span.op == Op::Script && skips_scripts(context, routes, group) => {
                    span.work.advance(group)
                }
                (Some(group), _) if routes.groups.contains_key(&group) => {
                    self.submit_part(context, span, group, args, counts)?
                }
                // A dropped group has no keys to count, list or delete.
                (Some(group), Work::Groups(_) | Work::Draw(_)) => span.work.advance(group),
                (Some(_), _) => return Err(Refusal::Error(DROPPED.into())),
                (None, Work::Keys { .. }) => return Ok(()),
                (None, _) if 0 < unanswered => {
                    span.resume_at = self.output.planned;
                    return Err(Refusal::Wait(Stop::Waiting));
                }
                (None, Work::Draw(_)) => {
                    (span.work, span.routes) = (Work::groups(routes, None, span.op, args), routes.clone());
                }
                (None, Work::Groups(_)) if !Arc::ptr_eq(routes, &span.routes) => {
                    let is_replaced = |old: &Class| {
                        let new = routes.router.class_of(old.prefix.as_bytes());
                        new.prefix == old.prefix && new.first_group != old.first_group
                    };
                    // A resize has replaced a class meanwhile, so its keys would count twice.
                    if span.routes.router.classes().iter().any(is_replaced) {
                        return Err(Refusal::Error(DROPPED.into()));
                    }
                    span.work = Work::groups(routes, Some(&span.routes), span.op, args);
                    span.routes = routes.clone();
                }
                (None, _) if self.is_torn(span, args) => self.repeat_span(context, span, args)?,
                (None, _) => return Ok(()),
            }
        }
    }

    /// Whether the answered parts of a listing show half of a transaction.
    fn is_torn(&self, span: &Span, args: Args) -> bool {
        let (routes, prefix) = (&span.routes, scan::prefix(span.op, args));
        let classes = scan::classes(routes, &prefix).map(|class| class.first_group);
        balance::can_report(span.op)
            && span.own.is_none()
            && span.start < self.output.planned
            && !routes.front_ends.transactions().is_balanced(self.flow.balance(), classes)
            && !canary::on(Canary::ListingIgnoresBalance)
    }

    /// Discards the replies so far, and begins again.
    fn repeat_span(
        &mut self,
        context: &mut SessionContext,
        span: &mut Span,
        args: Args,
    ) -> Result<(), Refusal> {
        if REPEATS_MAX <= span.repeats {
            return Err(Refusal::Error(CONTENDED.into()));
        }
        let discarded = SpanPlan::end(End { layout: Layout::Plain, error: None, is_silent: true });
        context.plans.extend([discarded, SpanPlan::begin(span.op, true)].map(Plan::Span));
        self.output.planned += 1;
        span.work = Work::groups(&span.routes, None, span.op, args);
        (span.start, span.repeats) = (self.output.planned, span.repeats + 1);
        Ok(())
    }

    /// Submits the next part, which is for `group` or for its whole class, and passes over it.
    fn submit_part(
        &mut self,
        context: &mut SessionContext,
        span: &mut Span,
        group: GroupId,
        args: Args,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let class = (0 < span.repeats).then(|| context.coordinator_of(group.into())).flatten();
        let handle = match class {
            Some(class) => context.coordinated(class, Coordination::Single),
            None => context.groups.select(group),
        };
        if let Some(error) = context.refusal(handle, span.command, span.op) {
            return Err(Refusal::Error(error));
        }
        let part = Submission { handle, op: span.op, bytes: 0, cost: Cost::default(), is_part: true };
        match &span.work {
            Work::Keys { keys, next } => {
                let keys = keys_of(&keys[*next..], group).iter();
                self.submit_sized(context, part, keys.map(|(_, index)| args.at(1 + *index as usize)), counts)
            }
            Work::Groups(_) | Work::Draw(_) => self.submit_sized(context, part, args.from(1), counts),
            // Any linearizable read confirms the routes, and this is the cheapest.
            Work::Scan { step, .. } if step.confirms => {
                self.submit_sized(context, Submission { op: Op::Dbsize, ..part }, empty(), counts)
            }
            Work::Scan { step, next } => {
                let cursor = if *next == 0 { step.within } else { 0 }.to_string();
                let options = args.from(2).map(|option| -> &[u8] { option });
                self.submit_sized(context, part, once(cursor.as_bytes()).chain(options), counts)
            }
        }?;
        match &mut span.work {
            Work::Groups(ranges) if class.is_some() => drop(ranges.pop_front()),
            work => work.advance(group),
        }
        Ok(())
    }

    /// Fills in the sizes of a part, which never adds to a store, and submits it.
    fn submit_sized<'a>(
        &mut self,
        context: &mut SessionContext,
        part: Submission,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let cost =
            Cost { growth: 0, reply: context.groups[part.handle].largest.reply(part.op, args.clone()) };
        self.submit(context, Submission { bytes: batch_bytes(args.clone()), cost, ..part }, args, counts)
    }
}
