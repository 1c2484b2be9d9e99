//! [`Trail`]: sends the requests of `quorate_store::audit` to group 1.

use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::{Take, once};
use quorate_replica::sync::env;
use quorate_store::commands::system::audit::{Request, payload};
use std::time::Duration;

/// How long an HTTP request waits for a quorum before it reads this node's replica as it is.
const QUORUM_WAIT: Duration = Duration::from_secs(1);

/// Access through this node to the audit trail and to the healing *register*, the replicated value that holds
/// the state of healing.
#[derive(Clone, Copy)]
pub struct Trail<'a>(pub &'a GroupAccess);

impl Trail<'_> {
    /// Fails if this node is a witness, or if group 1's feature level is too low for these requests.
    pub fn check(self) -> Result<(), String> {
        if self.0.directory.is_witness() {
            return Err("a witness holds no audit trail; ask another node".into());
        }
        self.0.directory.check_served()
    }

    /// Returns the payload of the reply. The data plane bounds the wait. `mode` applies to reads.
    pub async fn call(self, request: Request<'_>, mode: ReadMode) -> Result<Vec<u8>, String> {
        self.check()?;
        match self.send(request, mode).await {
            Some(Ok(replies)) => payload(&replies.bytes).map(<[u8]>::to_vec),
            Some(Err(failure)) => {
                Err(format!("group 1 did not answer ({failure:?}); check that a quorum is running"))
            }
            None => Err("this node is shutting down".into()),
        }
    }

    /// A read for the admin thread: linearizable unless `is_local`, or no quorum answers in time.
    pub async fn read(self, request: Request<'_>, is_local: bool) -> Result<Vec<u8>, String> {
        let within = |wait, mode| async move {
            let call = self.call(request, mode);
            let late = "group 1 did not answer in time; check that a quorum is running";
            env::timeout(wait, call).await.unwrap_or_else(|| Err(late.into()))
        };
        if !is_local && let Ok(payload) = within(QUORUM_WAIT, ReadMode::Linearizable).await {
            return Ok(payload);
        }
        within(3 * QUORUM_WAIT, ReadMode::Local).await
    }

    fn send(self, request: Request<'_>, mode: ReadMode) -> Take<Result<Replies, Failure>> {
        let ((give, take), batch) = (once(), request.encode().into());
        match request.is_write() {
            true => self.0.caller.call(GROUP_ONE, batch, true, move |result| give.give(result)),
            false => self.0.caller.read(GROUP_ONE, batch, mode, move |result| give.give(result)),
        }
        take
    }
}
