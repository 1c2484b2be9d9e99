//! The futures of `propose`, `execute` and `read`. The request is queued when the future is made; dropping the future does not cancel it.

use super::machine::Trailer;
use super::queue::{Replies, Ticket};
use super::status::seconds;
use super::{Error, LogEntry};
use bytes::Bytes;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The handle of a queued request's result, or the reason why the request was refused.
pub(super) type Submitted = Result<Ticket, Error>;

fn poll_with<T>(
    submitted: &mut Submitted,
    context: &Context<'_>,
    read: impl FnOnce(&Replies, u32) -> T,
) -> Poll<Result<T, Error>> {
    let ticket = submitted.as_mut().map_err(|error| error.clone())?;
    let position = ticket.position;
    ticket
        .poll(context)
        .map(|result| result.as_ref().map(|replies| read(replies, position)).map_err(Error::clone))
}

/// The future of [`ConsensusEngine::propose`](super::ConsensusEngine::propose).
#[must_use = "the command is proposed anyway, but only the future tells whether it took effect"]
pub struct Proposal {
    pub(super) submitted: Submitted,
    /// Has the command and the client id.
    pub(super) entry: LogEntry,
}

impl Proposal {
    fn poll_with<T>(
        &mut self,
        context: &Context<'_>,
        finish: impl FnOnce(LogEntry, &Replies, u32) -> T,
    ) -> Poll<Result<T, Error>> {
        poll_with(&mut self.submitted, context, |replies, position| {
            let Trailer { term, first_index, timestamp } =
                Trailer::decode(&replies.bytes).expect("the replies to commands have a trailer");
            let (index, timestamp) = (first_index + u64::from(position), seconds(timestamp));
            finish(LogEntry { term, index, timestamp, ..std::mem::take(&mut self.entry) }, replies, position)
        })
    }
}

impl Future for Proposal {
    type Output = Result<LogEntry, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_with(context, |entry, _, _| entry)
    }
}

/// The future of [`ConsensusEngine::execute`](super::ConsensusEngine::execute).
#[must_use = "the command is proposed anyway, but only the future tells whether it took effect"]
pub struct Execution(pub(super) Proposal);

impl Future for Execution {
    type Output = Result<(LogEntry, Bytes), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_with(context, |entry, replies, position| (entry, replies.reply(position)))
    }
}

/// The future of [`ConsensusEngine::read`](super::ConsensusEngine::read).
#[must_use = "only the future has the answer"]
pub struct Read(pub(super) Submitted);

impl Future for Read {
    type Output = Result<Bytes, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        poll_with(&mut self.0, context, Replies::reply)
    }
}
