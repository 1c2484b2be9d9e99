//! [`Editor`] submits one [`Edit`] of the membership to group 1 (the consensus group that stores the
//! membership), and retries until it is committed. It reaches the group through a [`Group`]: either the admin
//! endpoints, or the replica of an embedded engine.

use super::edit::{Edit, Rules};
use super::operator::with_signatures;
use super::{Failure, Kind, Operator, PAUSE, Progress};
use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::NodeSet;
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::sync::env;
use std::time::{Duration, Instant};

/// A refusal is final only when it has lasted this long, because a new leader has not heard from every member
/// yet.
const REFUSAL_AFTER: Duration = Duration::from_secs(1);
/// The minimum time between two progress lines about the same wait.
const REPORT_PERIOD: Duration = Duration::from_secs(2);
/// A signed request is submitted again after this time, in case it was lost in a view change.
pub(super) const RESUBMIT_AFTER: Duration = Duration::from_secs(2);

/// The observed state of group 1.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The committed members.
    pub membership: Membership,
    pub certificates: Vec<EpochCertificate>,
    /// Whether a membership change is in progress.
    pub is_changing: bool,
    /// The running nodes. Needed only in protocols without learners, where no leader checks that the next
    /// membership has a quorum.
    pub up: NodeSet,
    /// A value that changes as long as a new node catches up. Each change restarts the timeout.
    pub progress: Option<u64>,
    /// A description of the new node's progress.
    pub note: Option<String>,
}

/// Why an attempt has not completed an edit.
pub enum Pending {
    Waiting(String),
    /// A refusal that may be temporary. It is final if it lasts for `REFUSAL_AFTER`.
    Refused(Failure),
    Failed(Failure),
}

/// Access to group 1.
#[expect(async_fn_in_trait, reason = "its futures stay on one thread")]
pub trait Group {
    /// Returns the group's state, with the progress of the new node `joiner`.
    async fn view(&self, joiner: Option<MemberId>) -> Result<View, Pending>;
    /// Submits an encoded `Signed` request that is based on the last result of `view`.
    async fn submit(&self, request: &[u8], is_dry_run: bool) -> Result<(), Pending>;
}

pub struct Editor<'a, G> {
    pub group: &'a G,
    pub rules: Rules,
    pub operator: Option<&'a dyn Operator>,
    /// How long to wait without progress.
    pub wait: Duration,
    pub progress: Progress,
}

/// The state that is kept between the attempts of one edit.
#[derive(Default)]
struct Attempts {
    /// The epoch on which the request is based, and the request. It is built once, so that every member gets
    /// the same request.
    request: Option<(u64, Vec<u8>)>,
    /// When the group last accepted the request.
    accepted: Option<Instant>,
    /// The epoch and `View::progress` at the last attempt. A change restarts the timeout.
    progress: Option<(u64, Option<u64>)>,
    note: Option<String>,
}

impl<G: Group> Editor<'_, G> {
    /// Waits until no change is under way.
    pub async fn settled(&self) -> Result<View, Failure> {
        self.reach(None, true).await
    }
    /// Waits until the leader would accept the edit. Only for a group with learners.
    pub async fn check(&self, edit: &Edit) -> Result<View, Failure> {
        self.reach(Some(edit), true).await
    }
    /// Makes the edit, unless it has been made.
    pub async fn commit(&self, edit: &Edit) -> Result<View, Failure> {
        self.reach(Some(edit), false).await
    }

    /// Repeats `attempt` until it succeeds, fails for good, or makes no progress for `wait`. Without an edit,
    /// it only waits for a running change to end.
    async fn reach(&self, edit: Option<&Edit>, is_dry_run: bool) -> Result<View, Failure> {
        let (mut run, mut progressed, mut reported) = (Attempts::default(), env::now(), env::now());
        let mut refused: Option<Instant> = None;
        loop {
            let (before, since) = (run.progress, refused.take());
            let why = match self.attempt(edit, is_dry_run, &mut run).await {
                Ok(view) => return Ok(view),
                Err(Pending::Waiting(why)) => run.note.take().unwrap_or(why),
                Err(Pending::Refused(failure)) if since.is_none_or(|at| env::since(at) < REFUSAL_AFTER) => {
                    refused = since.or(Some(env::now()));
                    failure.message
                }
                Err(Pending::Refused(failure) | Pending::Failed(failure)) => return Err(failure),
            };
            if before != run.progress {
                progressed = env::now();
            }
            if self.wait < env::since(progressed) && refused.is_none() {
                return Err(Failure::new(
                    Kind::Unknown,
                    format!("no progress for {} s: {why}", self.wait.as_secs()),
                ));
            }
            if REPORT_PERIOD <= env::since(reported) {
                reported = env::now();
                (self.progress)(&format!("waiting: {why}"));
            }
            env::sleep(PAUSE).await;
        }
    }

    /// Reads the group's state, and submits the edit unless it has been made. Succeeds once it has been made,
    /// or for a dry run once it is accepted.
    async fn attempt(
        &self,
        edit: Option<&Edit>,
        is_dry_run: bool,
        run: &mut Attempts,
    ) -> Result<View, Pending> {
        let under_way =
            || Pending::Waiting("a change of group 1 is not committed yet, and may still take effect".into());
        let view = self.group.view(edit.and_then(Edit::joiner)).await?;
        let (now, is_signed) = (&view.membership, !self.rules.protocol.has_learners());
        (run.progress, run.note) = (Some((now.epoch, view.progress)), view.note.clone());
        if view.is_changing || now.is_joint() {
            return Err(under_way());
        }
        let next = edit.map_or(Ok(None), |edit| edit.apply(now, &self.rules));
        let Some(next) = next.map_err(Pending::Failed)? else { return Ok(view) };
        if run.request.as_ref().is_none_or(|(epoch, _)| *epoch != now.epoch) {
            if is_signed && run.request.is_some() {
                let message = format!(
                    "another reconfiguration took effect first, and the cluster is now in epoch {}",
                    now.epoch
                );
                return Err(Pending::Failed(Failure::new(Kind::CheckFailed, message)));
            } else if is_signed {
                self.rules.check_quorum(&next, view.up).map_err(Pending::Refused)?;
            }
            let request =
                with_signatures(self.operator, || self.rules.request(next.clone(), self.operator)).await;
            run.request = Some((now.epoch, request.map_err(Pending::Failed)?.bytes()));
        }
        let (_, request) = run.request.as_ref().expect("it was just made");
        match run.accepted.filter(|_| is_signed) {
            Some(at) if env::since(at) < RESUBMIT_AFTER => return Err(under_way()),
            // Ignore a refusal of the resubmission, because another replica may still hold the request.
            Some(_) => drop(self.group.submit(request, false).await),
            // A leader drops a change that a voter does not confirm, so it is submitted until it is committed or refused.
            None => self.group.submit(request, is_dry_run).await?,
        }
        run.accepted = Some(env::now());
        if is_dry_run { Ok(view) } else { Err(under_way()) }
    }
}
