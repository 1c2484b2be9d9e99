//! `MODEL.PUSH`, `MODEL.CLOSE`, and the closing of rounds. A model collects one vector from each worker per
//! *round*, and its rounds close in order.

use super::error::ModelError;
use super::vectors::{self};
use super::{job, memory, number};
use crate::commands::state::State;
use crate::commands::state::model::Vector;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::table::model::{Model, NUMBER_MAX};
use quorate_catalog::clients::sender_of;
use quorate_core::base::{NodeId, Stamp};
use quorate_core::limits::is_client;
use quorate_learn::aggregate::Error::TooFew;
use quorate_resp::batch::Args;

/// A timer value that is always due. A model has it while a closed round is not yet aggregated.
const AT_ONCE: Stamp = Stamp(1);

/// The timestamp of the current log entry, but at least 1, because zero means that a time is unset.
#[inline]
pub(super) fn now(state: &State) -> Stamp {
    state.now.max(AT_ONCE)
}

/// The native client (the proxy `quorate client`) that submitted the entry, if one did.
pub(super) fn native_client(state: &State) -> Option<NodeId> {
    Some(sender_of(state.group, state.entry.origin.node)).filter(|node| is_client(*node))
}

/// Runs `MODEL.PUSH`. A vector for a round that has closed is counted in the open round, if it is at most
/// `staleness` rounds late. Pushing the same vector again has no effect.
pub(super) fn push(state: &mut State, key: &[u8], mut args: Args<'_>) -> Outcome {
    let mut model = Model::load(state, key)?;
    let (settings, open) = (model.settings, model.open);
    let round = number("the round", next(&mut args)?, 0..=NUMBER_MAX)?;
    let worker = number("the worker", next(&mut args)?, 0..=settings.workers as u64 - 1)? as usize;
    model.bind(worker, native_client(state))?;
    let staleness = settings.staleness;
    if open + staleness < round {
        return Err(ModelError::Early { round, open, staleness }.into());
    }
    let vector = vectors::check(state, next(&mut args)?, settings.dimension)?;
    let (mut named, fingerprint) = (model.round(state, key, round), vector.fingerprint);
    match named.workers[worker].fingerprint.replace(fingerprint) {
        Some(first) if first == fingerprint => return Ok(()),
        Some(_) => return Err(ModelError::Conflict { worker, round }.into()),
        None if round + staleness < open => return Err(ModelError::Closed { round, open, staleness }.into()),
        None => {}
    }
    let target = round.max(open);
    let lag = (target - round) as u8;
    let mut counted = if lag == 0 { named.clone() } else { model.round(state, key, target) };
    if counted.workers[worker].lag.replace(lag).is_some_and(|other| other <= lag) {
        return Err(ModelError::Superseded { worker, round, open }.into());
    }
    memory::admit_vector(state, &settings, open < round)?;
    if counted.first_at == Stamp::ZERO {
        counted.first_at = now(state);
    }
    if lag != 0 {
        named.save(state, key, round);
    }
    counted.save(state, key, target);
    vectors::put(state, key, Vector::Input { round: target, worker }, vector);
    model.close_rounds(state, key);
    // The size of the vectors already accounts for the work per coordinate, so only the selection among them
    // is charged here.
    job::measure_rounds(state, &settings, model.open - open, 0);
    job::aggregate_if_small(state, key, &model);
    Ok(())
}

/// Runs `MODEL.CLOSE`, and returns whether the round was open. An abandoned round is stored as a closed round
/// without vectors.
pub(super) fn close(state: &mut State, key: &[u8], mut args: Args<'_>) -> Result<bool, CommandError> {
    let mut model = Model::load(state, key)?;
    let (settings, open) = (model.settings, model.open);
    let round = number("the round", next(&mut args)?, 0..=NUMBER_MAX)?;
    let [abandon] = super::options::parse(args, ["ABANDON"])?;
    if round != open {
        return if round < open { Ok(false) } else { Err(ModelError::NotOpen { round, open }.into()) };
    }
    let mut stored = model.round(state, key, round);
    let members = stored.members();
    if abandon.is_some() {
        for worker in members {
            stored.workers[worker].lag = None;
            vectors::remove(state, key, Vector::Input { round, worker });
        }
        stored.save(state, key, round);
    } else if let Err(TooFew { what, needed, count, .. }) = settings.method.check(members.len()) {
        return Err(ModelError::Incomplete {
            round,
            why: format!("it has {count} vectors and {what} needs {needed}"),
        }
        .into());
    } else if settings.method_of(round, &members).is_none() {
        return Err(ModelError::Incomplete {
            round,
            why: format!("the trusted worker {} is missing", settings.method.trusted),
        }
        .into());
    }
    (model.open, model.opened_at) = (open + 1, now(state));
    model.close_rounds(state, key);
    job::measure_rounds(
        state,
        &settings,
        model.open - open,
        if abandon.is_some() { settings.dimension } else { 0 },
    );
    job::aggregate_if_small(state, key, &model);
    Ok(true)
}

impl Model {
    /// Fails unless `sender` may push for `worker`. The first push of a native client binds that client to
    /// the worker.
    fn bind(&mut self, worker: usize, sender: Option<NodeId>) -> Result<(), ModelError> {
        let client = sender.map_or(0, |sender| sender.0);
        match self.clients[worker] {
            0 if client == 0 && self.settings.is_native_only => Err(ModelError::Anonymous),
            owner if owner == client => Ok(()),
            0 => match self.clients.iter().position(|owner| *owner == client) {
                Some(worker) => Err(ModelError::ClientBound { worker, client }),
                None => {
                    self.clients[worker] = client;
                    Ok(())
                }
            },
            client => Err(ModelError::WorkerBound { worker, client }),
        }
    }

    /// Closes the rounds that are complete or overdue, sets the timer, and saves the model.
    pub(super) fn close_rounds(&mut self, state: &mut State, key: &[u8]) {
        let deadline = loop {
            let round = self.round(state, key, self.open);
            let members = round.members();
            let (count, method) = (members.len(), self.settings.method_of(self.open, &members));
            let deadline_ms =
                self.settings.deadline_ms.filter(|_| self.settings.quorum() <= count && method.is_some());
            let deadline =
                deadline_ms.map(|ms| Stamp(round.first_at.max(self.opened_at).0.saturating_add(ms.into())));
            if count < self.settings.workers && deadline.is_none_or(|deadline| now(state) < deadline) {
                break deadline;
            }
            (self.open, self.opened_at) = (self.open + 1, now(state));
        };
        self.timer = if self.aggregated < self.open { AT_ONCE } else { deadline.unwrap_or(Stamp::ZERO) };
        self.save(state, key);
    }
}
