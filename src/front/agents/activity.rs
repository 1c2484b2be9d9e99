//! Counts what each connection sends, for fault detection. The cost is per read from a socket, not per command.

use crate::session::{Counters, SessionContext};
use quorate_core::base::Instant;
use quorate_learn::detect::ClientSample;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(1);
/// The maximum number of connections that are counted in one period.
const SAMPLES_MAX: usize = 4096;

/// The connections that were active in this period.
#[derive(Default)]
pub(crate) struct Activity {
    samples: Vec<ClientSample>,
    /// For each connection index, the position of its sample. It is valid if that sample has the connection's
    /// client id.
    places: Vec<u16>,
    due: Instant,
}

/// The counters that a connection is charged for: commands and errors.
#[inline]
pub(crate) fn totals(counters: &Counters) -> (u64, u64) {
    (counters.commands, counters.authentications_failed + counters.protocol_errors)
}

impl Activity {
    /// Charges a connection with `bytes`, and with the commands and errors that `context` has counted since
    /// `before`.
    #[inline]
    pub fn count(&mut self, context: &SessionContext, conn_id: usize, before: (u64, u64), bytes: usize) {
        let Some(Some(identity)) = context.directory.get(conn_id) else { return };
        if self.places.len() <= conn_id {
            self.places.resize(conn_id + 1, 0);
        }
        if self
            .samples
            .get(usize::from(self.places[conn_id]))
            .is_none_or(|sample| sample.client != identity.id)
        {
            if self.samples.len() == SAMPLES_MAX || !context.front_ends.activity.clients.is_consumed() {
                return;
            }
            self.places[conn_id] = self.samples.len() as u16;
            self.samples.push(ClientSample {
                client: identity.id,
                address: identity.peer.clone(),
                ..ClientSample::default()
            });
        }
        let (sample, after) =
            (&mut self.samples[usize::from(self.places[conn_id])], totals(&context.counters));
        sample.commands += after.0 - before.0;
        sample.errors += after.1 - before.1;
        sample.bytes += bytes as u64;
    }

    /// Hands the samples to the admin thread once per period.
    #[inline]
    pub fn publish(&mut self, context: &SessionContext) {
        if self.due <= context.now && !self.samples.is_empty() {
            self.due = context.now.after(PERIOD);
            context.front_ends.activity.clients.push(std::mem::take(&mut self.samples));
        }
    }
}
