//! Decides which commands go to the coordinator: those with keys in several partitions of a class, and pipelines that change partitions.

use super::groups::Handle;
use super::route::owner;
use super::{Burst, Desk, Session, Submission, Taken};
use crate::arguments::Args;
use crate::batching::reply_size::{SMALL_BYTES, batch_bytes};
use crate::coordinator::split::{is_dependent, is_separable, write_watch};
use crate::replies::order::failure_text;
use crate::shared::transactions::Lane;
use quorate_core::base::{GroupId, SortedMap, level};
use quorate_core::limits::{ARGUMENTS_MAX, BULK_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::command::{Flags, Group};
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::coordination::search::needs_coordinator;
use quorate_resp::coordination::search::{is_scattered, names_index};

/// A connection's state for classes with partitions.
#[derive(Debug, Default)]
pub(crate) struct Partitions {
    /// Whether more input follows the command that is being taken.
    pub has_more: bool,
    /// Whether its last pipeline has changed partitions, so that the next probably does.
    is_mixed: bool,
    /// The group of its last command.
    last: Option<GroupId>,
    /// For each watched partition, the token of the last `WATCH` there and the locks on its keys.
    pub watches: SortedMap<GroupId, (u64, Locks)>,
}

/// A group refuses a watch with more keys anyway.
const WATCHED_MAX: usize = 1 << 16;

impl Desk {
    /// The batched lane of a group's class, if commands may span its partitions.
    pub(super) fn lane_of(&mut self, group: GroupId) -> Option<Handle> {
        let handle = self.groups.select(group);
        let lane = self.groups[handle].lane.filter(|_| self.has_coordinator)?;
        Some(self.groups.select(lane)).filter(|lane| self.has_level(*lane))
    }

    /// The group or the lane that can run the commands of two groups or lanes together.
    pub(super) fn join(&mut self, one: GroupId, other: GroupId) -> Option<GroupId> {
        if one == other {
            return Some(one);
        }
        let lane = self.lane_of(one).filter(|lane| self.lane_of(other) == Some(*lane))?;
        Some(Lane::Single.id(self.groups[lane].id))
    }

    /// The lane for a command with keys in several groups, if they are partitions of one class.
    pub(super) fn lane_for(&mut self, op: Op, args: &[&[u8]]) -> Result<Option<GroupId>, &'static str> {
        let Some(routes) = self.groups.routes().cloned() else { return Ok(None) };
        let mut groups: Vec<GroupId> =
            op.keys(args.iter().copied()).map(|key| routes.router.group_of(key)).collect();
        if let Some(home) = groups.first().copied().filter(|_| names_index(op)) {
            // Without transactions, its home refuses an index that does span partitions.
            return Ok(Some(self.lane_of(home).map_or(home, |lane| Lane::Single.id(self.groups[lane].id))));
        }
        groups.sort_unstable();
        groups.dedup();
        // The groups of a class have consecutive ids.
        let Some(lane) = groups.first().zip(groups.last()).and_then(|(first, last)| self.join(*first, *last))
        else {
            return Ok(None);
        };
        // It would hold up the other commands of its batch.
        if groups.iter().any(|group| self.is_down(*group)) {
            return Err(failure_text(Failure::NoLeader)[1..].trim_end());
        }
        let is_batched =
            is_separable(op) && op != Op::Watch && batch_bytes(args.iter().copied()) <= BULK_BYTES_MAX;
        Ok(Some(if is_batched { Lane::Batched.id(lane) } else { lane }))
    }

    /// The lane for an index that may span partitions. It needs no transactions.
    pub(super) fn index_lane(&mut self, op: Op, args: Args) -> Option<GroupId> {
        let name = args.at(1 + usize::from(op == Op::FtCursor));
        let class = self.groups.routes()?.router.class_of(name);
        let id = (self.has_coordinator && (is_scattered(class, name) || needs_coordinator(op, args.from(1))))
            .then(|| Lane::Single.id(class.first_group))?;
        let lane = self.groups.select(id);
        self.has_level(lane).then_some(id)
    }

    /// The level of a lane that is loading is not known yet, and its commands get `-LOADING`.
    fn has_level(&self, lane: Handle) -> bool {
        level::METERING <= self.groups[lane].view.level.get() || self.groups[lane].is_loading
    }

    /// The other lane of the same class. A real group stays as it is.
    pub(super) fn in_lane(&mut self, handle: Handle, lane: Lane) -> Handle {
        let id = self.groups[handle].id;
        if Lane::of(id).is_some() { self.groups.select(lane.id(id)) } else { handle }
    }

    /// A bound on the reply to a command in a lane. Only the groups know the sizes of single keys.
    pub(super) fn reply_in_lane(&mut self, lane: Handle, op: Op, args: &[&[u8]]) -> u64 {
        match self.groups.routes().and_then(|routes| owner(&routes.router, op, args.iter().copied())) {
            None if op == Op::Mget => args
                .iter()
                .map(|key| self.reply_in_lane(lane, Op::Get, &[key]))
                .sum::<u64>()
                .min(REPLY_BYTES_MAX as u64),
            group => {
                let handle = group.map_or(lane, |group| self.groups.select(group));
                self.groups[handle].largest.reply(op, args.iter().copied())
            }
        }
    }

    /// The lane of a transaction, and a bound on its reply. One that is watched or named runs alone.
    pub(super) fn plan_exec(&mut self, lane: Handle, steps: &[u8], runs_alone: bool) -> (Handle, u64) {
        let first = Lane::first_group(self.groups[lane].id);
        let class = self.groups.routes().and_then(|routes| routes.router.class_with(first));
        let is_simple = class.is_some_and(|class| !Frames::new(steps).any(|step| is_dependent(class, &step)));
        let mut reply = SMALL_BYTES;
        for step in Frames::new(steps) {
            let args = Vec::from_iter(step.args());
            reply += step.command().map_or(64 + batch_bytes(step.args()) as u64, |step| {
                self.reply_in_lane(lane, step.op, &args)
            });
        }
        let is_batched = is_simple && !runs_alone && steps.len() <= BULK_BYTES_MAX;
        (
            self.in_lane(lane, if is_batched { Lane::Batched } else { Lane::Single }),
            reply.min(REPLY_BYTES_MAX as u64),
        )
    }
}

impl Session {
    /// Takes a command for the lane of an index. The coordinator gets the connection's read mode as a last argument.
    #[inline(never)]
    pub(super) fn take_scattered(
        &mut self,
        desk: &mut Desk,
        (lane, op): (Handle, Op),
        args: Args,
        burst: &Burst,
    ) -> Taken {
        let (mode, mut words) = (self.read_mode.to_string(), Vec::from_iter(args.from(1)));
        words.push(mode.as_bytes());
        // The name of the index comes first.
        words.swap(0, usize::from(op == Op::FtCursor));
        let outcome =
            self.submit(desk, desk.submission(lane, op, words.iter().copied()), words.iter().copied(), burst);
        let home = desk.groups.routes().map(|routes| routes.router.group_of(words[0]));
        if let Some(home) = home
            .filter(|_| op.is_read() && self.read_mode.allows_stale())
            .map(|home| desk.groups.select(home))
        {
            self.partition.last_read.note(&desk.groups[home], self.read_mode);
        }
        self.taken(desk, outcome)
    }

    /// Completes the submission of a command in a class with partitions. Its arguments begin at `first`.
    #[inline(never)]
    pub(super) fn choose_lane(
        &mut self,
        desk: &mut Desk,
        command: &mut Submission,
        (args, first): (Args, usize),
        burst: &Burst,
    ) {
        match Lane::of(desk.groups[command.handle].id) {
            Some(_) => {
                command.cost.reply =
                    desk.reply_in_lane(command.handle, command.op, &Vec::from_iter(args.from(first)))
            }
            None => self.join_pipeline(desk, command, burst),
        }
    }

    /// Moves a command of one partition to the batched lane if it is part of a pipeline that changes partitions. There it need not wait
    /// for the commands before it.
    fn join_pipeline(&mut self, desk: &mut Desk, command: &mut Submission, burst: &Burst) {
        let (group, lane, op) =
            (desk.groups[command.handle].id, desk.groups[command.handle].lane, command.op);
        let previous = self.partitions.last.replace(group);
        let is_pipelined = burst.answered < self.sequence.last();
        let is_behind_lane = is_pipelined && Some(self.sequence.group()) == lane;
        let joins = match is_pipelined {
            true if previous == Some(group) => is_behind_lane,
            true => {
                self.partitions.is_mixed = true;
                is_behind_lane
            }
            false => self.partitions.has_more && std::mem::take(&mut self.partitions.is_mixed),
        };
        // The others wait for an entry's end or for an index, or are staged.
        let may_join = || {
            !matches!(op.group(), Group::Search | Group::Model | Group::Pubsub | Group::Server)
                && !matches!(op, Op::Scan | Op::Script)
                && !op.flags().has(Flags::BLOCKING)
                && command.bytes <= 4 * ARGUMENTS_MAX
        };
        if joins && !self.sequence.is_relaxed && !self.partition.is_on && may_join() && !desk.is_down(group) {
            command.handle =
                desk.lane_of(group).filter(|lane| !desk.groups[*lane].is_loading).unwrap_or(command.handle);
        }
    }

    /// Whether a `WATCH` has failed here, so that no group knows the connection's token.
    fn is_watch_broken(&self) -> bool {
        self.partitions.watches.values().map(|(token, _)| *token).max().unwrap_or(0) != self.watch
    }

    /// The first argument of a `WATCH` in a class with partitions, and the watches that hold once it is submitted.
    pub(super) fn extend_watches(
        &mut self,
        desk: &Desk,
        token: u64,
        keys: &[&[u8]],
    ) -> (Vec<u8>, Vec<(GroupId, Locks)>) {
        if self.watch == 0 || self.is_watch_broken() {
            self.partitions.watches.clear();
        }
        let mut added = SortedMap::<GroupId, Vec<u64>>::new();
        for (key, routes) in keys.iter().filter_map(|key| Some((key, desk.groups.routes()?))) {
            added.entry(routes.router.group_of(key)).or_default().push(locks::of_key(key, false));
        }
        let (mut argument, mut watches, is_single) = (Vec::new(), Vec::new(), added.len() == 1);
        for (group, mut keys) in added {
            let known = self.partitions.watches.get(&group);
            let previous =
                if self.is_watch_broken() { self.watch } else { known.map_or(0, |(token, _)| *token) };
            match self.ticket(desk, token).encode_after(previous) {
                tickets if is_single => argument.extend(tickets),
                tickets => write_watch(&mut argument, group, &tickets, &Locks::default()),
            }
            keys.extend(known.map_or(&[][..], |(_, locks)| locks.as_slice()));
            watches
                .push((group, Locks::new(if keys.len() <= WATCHED_MAX { keys } else { vec![locks::WHOLE] })));
        }
        (argument, watches)
    }

    /// The first argument of an `EXEC` in a lane.
    pub(super) fn watched_partitions(&self, desk: &Desk, lane: GroupId) -> Vec<u8> {
        let mut argument = Vec::new();
        let mut add = |group, token, locks: &Locks| {
            write_watch(&mut argument, group, &self.ticket(desk, token).encode(), locks)
        };
        match self.watch {
            0 => {}
            token if self.is_watch_broken() => add(Lane::first_group(lane), token, &Locks::default()),
            _ => {
                self.partitions.watches.iter().for_each(|(group, (token, locks))| add(*group, *token, locks))
            }
        }
        argument
    }
}
