//! Reads every used key once more after a load, which exposes acknowledged writes that were lost.

use super::connection::{RELAXED_ORDER, auth_command};
use super::error::LoadError;
use super::generator::Setup;
use super::plan::Plan;
use super::reply::{Answer, Errors, ReplyReader};
use super::workload::{Asked, Workload};
use crate::history::{HistoryRecorder, Recording};
use crate::node_info;
use bytes::BytesMut;
use quorate_runtime::http::client::Access;
use quorate_runtime::io::clock;
use quorate_runtime::io::wait;
use std::io::{Read, Write};
use std::time::Duration;

/// The minimum and maximum number of reads in one pipeline. Long pipelines are needed where a round trip
/// takes a second.
const PIPELINE: (usize, usize) = (256, 4096);
/// Between those two, a pipeline reads about this many bytes.
const PIPELINE_BYTES: usize = 1 << 20;
/// How long failed reads are retried, because there may still be no leader.
const WITHIN: Duration = Duration::from_secs(30);
/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(50);

/// Reads `keys` through the endpoints in turn, skipping those that are down, and reports to the history
/// recorder. Fails if a key cannot be read in time, because its state would be unknown.
pub(super) fn read_back(
    setup: Setup<'_>,
    plan: &Plan,
    endpoints: &[String],
    access: &Access,
    keys: &[u64],
    history: &mut dyn HistoryRecorder,
) -> Result<(), LoadError> {
    let mut reader = Reader {
        workload: Workload::over_groups(plan, 0, setup.infixes),
        relaxed_order: setup.relaxed_order || 1 < setup.infixes.len(),
        timeout: setup.timeout,
        access: access.clone(),
        // Use a client id that none of the load's connections has.
        recording: Recording::new(history, plan.connections + 1),
        client: plan.connections,
    };
    let mut endpoint = 0;
    for chunk in keys.chunks((PIPELINE_BYTES / plan.value_bytes.max(1)).clamp(PIPELINE.0, PIPELINE.1)) {
        let mut left = chunk.to_vec();
        let mut last = String::new();
        let is_read = wait::until(WITHIN, PAUSE, || {
            let address = &endpoints[endpoint % endpoints.len()];
            endpoint += 1;
            match reader.read(address, auth_command(setup.user, plan.password.as_deref()), &left) {
                Ok(again) => left = again,
                Err(error) => last = format!("{address}: {error}"),
            }
            left.is_empty()
        });
        if !is_read {
            let what = format!("{} keys could not be read back within {WITHIN:?}", left.len());
            return Err(LoadError::Child { what, cure: format!("last error: {last}") });
        }
    }
    Ok(())
}

struct Reader<'a> {
    workload: Workload,
    /// Whether to send `CLIENT ORDER RELAXED` first, so that reads of different groups do not wait for each
    /// other.
    relaxed_order: bool,
    timeout: Duration,
    access: Access,
    recording: Recording<'a>,
    /// The client id under which the reads are recorded.
    client: usize,
}

impl Reader<'_> {
    /// Reads these keys, and returns those whose read failed.
    fn read(&mut self, endpoint: &str, login: Option<Vec<u8>>, keys: &[u64]) -> std::io::Result<Vec<u64>> {
        let mut stream = node_info::connect_with(endpoint, self.timeout, &self.access)?;
        let mut out = BytesMut::new();
        if let Some(login) = &login {
            out.extend_from_slice(login);
        }
        if self.relaxed_order {
            out.extend_from_slice(RELAXED_ORDER);
        }
        keys.iter().for_each(|key| self.workload.read(*key, &mut out));
        let start = clock::monotonic();
        stream.write_all(&out)?;
        let expected = keys.len() + usize::from(login.is_some()) + usize::from(self.relaxed_order);
        let mut replies = ReplyReader::keeping();
        let (mut answers, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
        while answers.len() < expected {
            let count = stream.read(&mut buffer)?;
            if count == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
            replies.take(&buffer[..count], &mut Errors::new()).map_err(std::io::Error::other)?;
            answers.extend(replies.answers());
        }
        let now = clock::monotonic();
        let mut again = Vec::new();
        for (key, answer) in keys.iter().zip(&answers[expected - keys.len()..]) {
            if matches!(answer, Answer::Refused | Answer::Unknown) {
                again.push(*key);
                continue;
            }
            self.recording.asks(self.client, start, Asked { key: *key, write: None });
            self.recording.answered(&self.workload, self.client, now, answer);
        }
        Ok(again)
    }
}
