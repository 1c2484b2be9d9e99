//! [`Collector`]: gathers the outcomes of a front end's batches from all shards and from its coordinator.

use super::queued::Queued;
use super::{Matcher, Response};
use crate::coordinator::Ticket;
use crate::outcome::{Finished, Outcome};
use crate::verify::Verification;
use quorate_core::base::Instant;
use quorate_core::base::ring::Consumer;
use quorate_core::wire::hop::Answer;

/// The rings between a front end's collector and its dispatcher. One carries the groups' answers to the
/// coordinator, and the other brings the outcomes that no shard has produced.
type LoopBack = (Queued<(Ticket, Outcome)>, Consumer<Finished>);

/// The half of the exchange that runs inside [`Reply`](crate::Reply).
pub struct Collector {
    shard: u8,
    responses: Vec<Consumer<Response>>,
    loop_back: Option<LoopBack>,
    /// The matcher of the shard that runs inside this front end, if any.
    pub(crate) matcher: Option<Matcher>,
}

impl Collector {
    /// The collector of a front end that is not connected to an exchange.
    pub(crate) fn alone(verification: Option<Verification>) -> Collector {
        Collector {
            shard: 0,
            responses: Vec::new(),
            loop_back: None,
            matcher: Some(Matcher::alone(verification)),
        }
    }

    pub(super) fn new(
        shard: u8,
        responses: Vec<Consumer<Response>>,
        loop_back: LoopBack,
        matcher: Option<Matcher>,
    ) -> Collector {
        Collector { shard, responses, loop_back: Some(loop_back), matcher }
    }

    pub(crate) fn shard(&self) -> u8 {
        self.shard
    }

    /// Passes each outcome to `deliver`, with the time at which the store made the replies to a write batch. `answers` are the rings of
    /// the store and the replica. Returns how much it did.
    #[inline]
    pub(crate) fn work(
        &mut self,
        now: Instant,
        answers: &mut [Consumer<Answer>; 2],
        mut deliver: impl FnMut(Finished, Option<Instant>),
    ) -> usize {
        let Collector { responses, loop_back, matcher, .. } = self;
        let mut count = matcher.as_mut().map_or(0, |matcher| matcher.work(now, answers));
        let mut take = |response| match (response, &mut *loop_back) {
            (Response::Clients(finished, made), _) => deliver(finished, made),
            (Response::Coordinator(ticket, outcome), Some((answers, _))) => answers.push((ticket, outcome)),
            (Response::Coordinator(..), None) => unreachable!("a coordinator needs an exchange"),
        };
        matcher.iter_mut().flat_map(|matcher| matcher.local.drain(..)).for_each(&mut take);
        for ring in responses {
            let arrived = ring.len();
            (0..arrived).map_while(|_| ring.pop()).for_each(&mut take);
            count += arrived;
        }
        if let Some((answers, outcomes)) = loop_back {
            count += usize::from(answers.flush());
            while let Some(finished) = outcomes.pop() {
                deliver(finished, None);
                count += 1;
            }
        }
        count
    }

    /// When `work` must run although nothing has arrived.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.matcher.as_ref()?.deadline()
    }
}
