//! [`Procedure`]: carries out a change of the catalog, or one step of it, as calls to groups. It does no I/O and has no clock.
//!
//! A *fence* is a key prefix that a group refuses. A *preparation* sets the fences of a class's groups, or
//! scans them for keys, before the next version is published, and its result is a *finding*. When a prefix is
//! handed over to other groups, its *horizon* is the newest time in the id of a client whose commands may
//! have run in the former groups.

use super::{CONFLICT, FENCE, FIND, GET, SET};
use bytes::Bytes;
use quorate_catalog::change::{Change, ChangeError, Finding, Preparation};
use quorate_catalog::{Catalog, Class, ClassState};
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, Stamp};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::batch::write_frame;
use quorate_resp::events::{PEEK_NEWEST_CLIENT, PEEK_TIME};
use quorate_resp::named::AHEAD_MS_MAX;
use quorate_resp::read::{self, Kind};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The number of groups that a procedure calls at one time.
pub(crate) const CALLS_OPEN_MAX: usize = 64;

const PEEK: u8 = Op::Peek as u8;

/// A batch of one command for a group. Sending it more than once does no harm.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    pub group: GroupId,
    /// The batch, in `resp::batch` form.
    pub batch: Bytes,
    /// Whether it must go through the log. Otherwise it is a linearizable read.
    pub is_write: bool,
}

/// The result of a procedure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The newest committed catalog that the procedure saw.
    pub catalog: Arc<Catalog>,
    /// The result of [`Procedure::prepare`]. `None` if the catalog does not have the expected version.
    pub finding: Option<Finding>,
    /// Whether a change had anything to do.
    pub has_changed: bool,
    /// With a finding, the argument for [`Change::note_horizon`].
    pub horizon: Stamp,
}

/// Why a procedure has stopped. Another procedure with the same request continues from there.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProcedureError {
    /// The request cannot be granted.
    #[error(transparent)]
    Refused(#[from] ChangeError),
    /// The procedure has no operator key.
    #[error(
        "changes need the operator's signature once a cluster has a Byzantine-tolerant class; use `quorate ctl groups`"
    )]
    Unsigned,
    /// A call has failed.
    #[error("group {} {}; repeat the command once that group serves", .group.0, describe(*.failure))]
    Unavailable {
        group: GroupId,
        /// Why the call has no reply.
        failure: Failure,
    },
    /// A group has replied with an error.
    #[error("group {} answered: {reply}", .group.0)]
    Rejected {
        group: GroupId,
        /// The beginning of its reply.
        reply: String,
    },
}

/// The driver sends every call that [`next_call`](Self::next_call) returns and gives each result to [`reply`](Self::reply), in any order,
/// until there is an [`outcome`](Self::outcome). At most one call per group is open. A failed call is not retried here.
pub struct Procedure {
    goal: Goal,
    /// The newest committed catalog seen so far; at first, version 0.
    current: Arc<Catalog>,
    operator: Option<SigningKey>,
    phase: Phase,
    /// The calls that `next_call` has not yet returned.
    ready: VecDeque<Call>,
    /// The opcode of the ready or open call of each group. Invariant: at most `CALLS_OPEN_MAX`.
    open: SortedMap<GroupId, u8>,
    /// The first error of this phase. It takes effect when no call is open.
    error: Option<ProcedureError>,
    /// The inquiry that follows the current preparation, if its finding is `Clear`.
    inquiry: Option<Inquiry>,
    horizon: Stamp,
    outcome: Option<Result<Outcome, ProcedureError>>,
}

/// Asks groups for the horizon of a handover.
struct Inquiry {
    groups: Range<u32>,
    question: &'static [u8],
    /// Whether a failed call is tolerated, so that a class without a quorum can still be dropped.
    may_fail: bool,
    /// The margin that is added to each answer.
    lead_ms: u64,
}

impl Inquiry {
    /// Asks group 1 for its time, as a substitute for groups that cannot be asked. Their clients' clocks may
    /// be `lead_ms` ahead.
    fn of_time(lead_ms: u64) -> Inquiry {
        Inquiry { groups: GROUP_ONE.0..GROUP_ONE.0 + 1, question: PEEK_TIME, may_fail: false, lead_ms }
    }

    /// The inquiry that must follow this preparation, if the preparation hands a prefix over.
    fn after(Preparation { prefix, fence, .. }: &Preparation, catalog: &Catalog) -> Option<Inquiry> {
        let class = catalog.owners().find(|class| class.prefix == *prefix)?;
        let newest = |former: &Class, may_fail| {
            let (groups, question) = (catalog.whole(former).ids(), PEEK_NEWEST_CLIENT);
            let inquiry = Inquiry { groups, question, may_fail, lead_ms: 0 };
            (!former.protocol.capabilities().is_eventual()).then_some(inquiry)
        };
        match (class.state, fence) {
            (ClassState::Creating, true) => newest(catalog.parent(prefix), false),
            (ClassState::Active, false) => newest(catalog.named(&class.name)?, true),
            // The dropped groups have run commands since they were asked.
            (ClassState::Dropping, true) if catalog.has_open_handover(prefix) => Some(Inquiry::of_time(0)),
            _ => None,
        }
    }
}

enum Goal {
    Change(Box<Change>),
    Prepare {
        version: u64,
        preparation: Preparation,
    },
    /// Finish after the first read, publication or probe.
    Single,
}

enum Phase {
    /// Reading the catalog. `disputed` is a catalog version whose fences differed from those of some group.
    Reading {
        disputed: Option<u64>,
    },
    Publishing(Arc<Catalog>),
    /// Calling each group of a class.
    Visiting(Visit),
}

struct Visit {
    /// The groups that have not been called.
    left: Range<u32>,
    /// The opcode and the batch of each group's first call.
    first: (u8, Bytes),
    /// The prefix to search for.
    scan: Option<String>,
    finding: Finding,
    may_fail: bool,
    lead_ms: u64,
}

impl Procedure {
    /// Creates or drops a class. `genesis` is version 0 of the catalog.
    pub fn change(change: Change, genesis: Arc<Catalog>) -> Procedure {
        Procedure::new(Goal::Change(Box::new(change)), genesis).reading()
    }
    /// Makes a change sign the versions that need it.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn signed_by(self, operator: SigningKey) -> Procedure {
        Procedure { operator: Some(operator), ..self }
    }

    /// Reads the newest committed catalog.
    pub fn read(genesis: Arc<Catalog>) -> Procedure {
        Procedure::new(Goal::Single, genesis).reading()
    }
    /// Carries out a preparation if the newest committed catalog has `version`.
    pub fn prepare(version: u64, preparation: Preparation, genesis: Arc<Catalog>) -> Procedure {
        Procedure::new(Goal::Prepare { version, preparation }, genesis).reading()
    }
    /// Commits `next` if it directly follows the newest committed catalog. The outcome has the catalog that is committed then.
    pub fn publish(next: Catalog, genesis: Arc<Catalog>) -> Procedure {
        let mut procedure = Procedure::new(Goal::Single, genesis);
        procedure.begin_publishing(next);
        procedure
    }
    /// Succeeds if every group of `class`, a class of `catalog`, answers a linearizable read.
    pub fn probe(class: &Class, catalog: Arc<Catalog>) -> Procedure {
        let mut procedure = Procedure::new(Goal::Single, catalog);
        procedure.begin_visit(class.ids(), (GET, batch(GET, &[])), None);
        procedure
    }

    /// Gives these groups their fences of a committed catalog. The finding is `Clear` if all have them.
    pub fn fence(groups: Range<u32>, catalog: Arc<Catalog>) -> Procedure {
        let first = (FENCE, batch(FENCE, &[&catalog.encode()]));
        let mut procedure = Procedure::new(Goal::Single, catalog);
        procedure.begin_visit(groups, first, None);
        procedure
    }

    fn new(goal: Goal, current: Arc<Catalog>) -> Procedure {
        let (phase, ready, open) = (Phase::Reading { disputed: None }, VecDeque::new(), SortedMap::new());
        Procedure {
            goal,
            current,
            operator: None,
            phase,
            ready,
            open,
            error: None,
            inquiry: None,
            horizon: Stamp::ZERO,
            outcome: None,
        }
    }
    fn reading(mut self) -> Procedure {
        self.begin_reading(None);
        self
    }

    /// The next call to send.
    pub fn next_call(&mut self) -> Option<Call> {
        self.ready.pop_front()
    }
    /// The result, once no call is open and none will follow.
    pub fn outcome(&self) -> Option<&Result<Outcome, ProcedureError>> {
        self.outcome.as_ref()
    }

    /// Takes the result of the open call to `group`: its reply in RESP, or why there is none.
    pub fn reply(&mut self, group: GroupId, result: Result<&[u8], Failure>) {
        let Some(opcode) = self.open.remove(&group) else { return };
        let taken = match result {
            Ok(bytes) => self.take(group, opcode, bytes).ok_or_else(|| rejected(group, bytes)),
            Err(failure) => Err(ProcedureError::Unavailable { group, failure }),
        };
        self.error = self.error.take().or(taken.err());
        self.visit_more();
        if self.open.is_empty()
            && let Err(error) = self.end_phase()
        {
            self.outcome = Some(Err(error));
        }
    }

    /// Processes a reply. Returns `None` if the reply is an error or unexpected.
    fn take(&mut self, group: GroupId, opcode: u8, bytes: &[u8]) -> Option<()> {
        match (&mut self.phase, opcode, Reply::parse(bytes)?) {
            (Phase::Reading { .. }, _, Reply::Null) if self.current.version == 0 => {}
            (Phase::Reading { .. }, _, Reply::Bulk(bytes)) => {
                self.current = Arc::new(Catalog::decode(bytes)?)
            }
            (Phase::Publishing(next), _, Reply::Ok) => self.current = next.clone(),
            (Phase::Publishing(_), _, Reply::Conflict) => self.begin_reading(None),
            (Phase::Visiting(_), GET, Reply::Null | Reply::Bulk(_)) => {}
            (Phase::Visiting(_), FENCE, Reply::Ok) => self.find(group, 0),
            (Phase::Visiting(visit), FENCE, Reply::Conflict) => visit.finding = Finding::OtherFences,
            (Phase::Visiting(_), FIND, Reply::Bucket(0)) => {}
            (Phase::Visiting(_), FIND, Reply::Bucket(next)) => self.find(group, next),
            (Phase::Visiting(visit), FIND, Reply::Bulk(key)) => visit.finding = Finding::Key(key.to_vec()),
            (Phase::Visiting(_), PEEK, Reply::Bucket(0)) => {}
            (Phase::Visiting(visit), PEEK, Reply::Bulk(time)) => {
                let time = u64::from_le_bytes(time.try_into().ok()?);
                self.horizon = self.horizon.max(Stamp(time.saturating_add(visit.lead_ms)))
            }
            _ => return None,
        }
        Some(())
    }

    /// Chooses the next phase once no call is open.
    fn end_phase(&mut self) -> Result<(), ProcedureError> {
        let may_fail = matches!(self.phase, Phase::Visiting(Visit { may_fail: true, .. }));
        if may_fail && self.error.take().is_some() {
            self.inquiry = Some(Inquiry::of_time(AHEAD_MS_MAX));
        }
        let finding = match &self.phase {
            Phase::Visiting(visit) => Some(visit.finding.clone()),
            _ => None,
        };
        match (finding, self.error.take()) {
            // Finding one key decides the result, whatever the other partitions hold.
            (Some(key @ Finding::Key(_)), _) => self.prepared(key),
            (_, Some(error)) => Err(error),
            // Most often the group is right and `current` is out of date.
            (Some(Finding::OtherFences), None) => {
                self.begin_reading(Some(self.current.version));
                Ok(())
            }
            (Some(Finding::Clear), None) => self.prepared(Finding::Clear),
            (None, None) => match self.phase {
                Phase::Reading { disputed } if disputed == Some(self.current.version) => {
                    self.prepared(Finding::OtherFences)
                }
                _ => self.begin_preparing(),
            },
        }
    }

    fn begin_preparing(&mut self) -> Result<(), ProcedureError> {
        let preparation = match &mut self.goal {
            Goal::Change(change) => change.prepare(&self.current)?,
            Goal::Prepare { version, preparation } => {
                (*version == self.current.version).then(|| preparation.clone())
            }
            Goal::Single => None,
        };
        let is_needless = matches!(&self.goal, Goal::Change(change) if !change.needs_horizon());
        let inquiry = preparation.as_ref().and_then(|it| Inquiry::after(it, &self.current));
        (self.inquiry, self.horizon) = (inquiry.filter(|_| !is_needless), Stamp::ZERO);
        let Some(Preparation { prefix, fence, scan }) = preparation else {
            self.finish(None);
            return Ok(());
        };
        let first = match (fence, scan) {
            (true, _) => (FENCE, batch(FENCE, &[&self.current.encode()])),
            (false, true) => (FIND, find_batch(&prefix, 0)),
            (false, false) => return self.prepared(Finding::Clear),
        };
        self.begin_visit(
            self.current.whole(self.current.parent(&prefix)).ids(),
            first,
            scan.then_some(prefix),
        );
        Ok(())
    }

    /// Continues after a preparation: runs the pending inquiry, if any. Otherwise it publishes the change's
    /// next version, or finishes with the finding.
    fn prepared(&mut self, finding: Finding) -> Result<(), ProcedureError> {
        if finding == Finding::Clear
            && let Some(Inquiry { groups, question, may_fail, lead_ms }) = self.inquiry.take()
        {
            let first = (PEEK, batch(PEEK, &[question, &[]]));
            self.phase =
                Phase::Visiting(Visit { left: groups, first, scan: None, finding, may_fail, lead_ms });
            self.visit_more();
            return Ok(());
        }
        let Goal::Change(change) = &mut self.goal else {
            self.finish(Some(finding));
            return Ok(());
        };
        change.note_horizon(self.horizon);
        let mut next = change.next_version(&self.current, finding)?;
        if self.current.needs_signature(&next) {
            next.sign(self.operator.as_ref().ok_or(ProcedureError::Unsigned)?);
        }
        self.begin_publishing(next);
        Ok(())
    }

    fn finish(&mut self, finding: Option<Finding>) {
        let has_changed = matches!(&self.goal, Goal::Change(change) if change.has_proposed());
        self.outcome =
            Some(Ok(Outcome { catalog: self.current.clone(), finding, has_changed, horizon: self.horizon }));
    }

    fn begin_reading(&mut self, disputed: Option<u64>) {
        self.phase = Phase::Reading { disputed };
        self.call(GROUP_ONE, GET, batch(GET, &[]));
    }

    fn begin_publishing(&mut self, next: Catalog) {
        self.call(GROUP_ONE, SET, batch(SET, &[&next.encode()]));
        self.phase = Phase::Publishing(Arc::new(next));
    }

    fn begin_visit(&mut self, left: Range<u32>, first: (u8, Bytes), scan: Option<String>) {
        self.phase = Phase::Visiting(Visit {
            left,
            first,
            scan,
            finding: Finding::Clear,
            may_fail: false,
            lead_ms: 0,
        });
        self.visit_more();
    }

    fn visit_more(&mut self) {
        while self.open.len() < CALLS_OPEN_MAX
            && self.error.is_none()
            && let Phase::Visiting(Visit { left, first, finding: Finding::Clear, .. }) = &mut self.phase
            && let Some(group) = left.next()
        {
            let (opcode, batch) = first.clone();
            self.call(GroupId(group), opcode, batch);
        }
    }

    /// Continues the scan of a group at `bucket`, unless the result is known.
    fn find(&mut self, group: GroupId, bucket: u32) {
        if let Phase::Visiting(Visit { scan: Some(prefix), finding: Finding::Clear, .. }) = &self.phase
            && self.error.is_none()
        {
            self.call(group, FIND, find_batch(prefix, bucket));
        }
    }

    fn call(&mut self, group: GroupId, opcode: u8, batch: Bytes) {
        assert!(self.open.insert(group, opcode).is_none(), "one call per group");
        // `PEEK` goes through the log, because a read would see only the time of the last entry.
        self.ready.push_back(Call { group, batch, is_write: matches!(opcode, SET | FENCE | PEEK) });
    }
}

enum Reply<'a> {
    Ok,
    Conflict,
    Null,
    Bulk(&'a [u8]),
    Bucket(u32),
}

impl Reply<'_> {
    fn parse(mut bytes: &[u8]) -> Option<Reply<'_>> {
        let item = read::item(&mut bytes).filter(|_| bytes.is_empty())?;
        match item.kind {
            Kind::Status if item.bytes == b"OK" => Some(Reply::Ok),
            Kind::Status if item.bytes == CONFLICT.as_bytes() => Some(Reply::Conflict),
            Kind::Integer => read::number(item.bytes).map(Reply::Bucket),
            Kind::NullBulk => Some(Reply::Null),
            Kind::Bulk => Some(Reply::Bulk(item.bytes)),
            _ => None,
        }
    }
}

pub(crate) fn batch(opcode: u8, args: &[&[u8]]) -> Bytes {
    let mut bytes = Vec::new();
    write_frame(&mut bytes, opcode, 0, args.iter().copied());
    bytes.into()
}

fn find_batch(prefix: &str, bucket: u32) -> Bytes {
    batch(FIND, &[prefix.as_bytes(), &bucket.to_le_bytes()])
}

fn rejected(group: GroupId, reply: &[u8]) -> ProcedureError {
    let reply = String::from_utf8_lossy(&reply[..reply.len().min(256)]);
    ProcedureError::Rejected { group, reply: reply.trim_start_matches('-').trim_end().to_string() }
}

fn describe(failure: Failure) -> &'static str {
    match failure {
        Failure::NoLeader => "has no leader or no quorum",
        Failure::Overloaded => "is overloaded",
        Failure::OutOfMemory => "is out of memory",
        Failure::DiskFull => "has a full disk",
        Failure::Indeterminate => "did not answer in time",
        Failure::Behind | Failure::Stale | Failure::Recovering => "is behind on this node",
        Failure::Repairing => "is being repaired on this node",
        Failure::Unverified => "gave a reply that other replicas contradict",
        Failure::Draining => "is stopping on this node",
        Failure::Witness => "has no state on this node, which is a witness",
        Failure::NoGroup => "does not run on this node",
    }
}
