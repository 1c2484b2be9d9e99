//! The [`Trainer`] is a simulated client that runs rounds of distributed training on one model: workers push
//! gradient vectors, and the cluster aggregates them. It uses any correct node, repeats each call that fails,
//! and checks every result bit for bit.
//!
//! If a deadline or an operator closes the rounds, only n - f workers push. So the trainer knows which
//! vectors a round has, at whatever moment it closes.

use super::event::Event;
use super::world::World;
use crate::violation::hold;
use quorate_core::base::{GROUP_ONE, Prng};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_learn::aggregate::{Method, Rule, aggregate};
use quorate_learn::encoding::bytes_of;
use quorate_resp::{Op, batch};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

/// Pushes are accepted, and each round yields the aggregate of its vectors and the parameters that follow from it.
const MODEL_AGREEMENT: &str = "model agreement";
const PAUSE_US: u64 = 20_000;
/// The bytes of the vectors in one call. The simulated nodes have small limits.
const CALL_BYTES_MAX: usize = 2400;
/// The learning rate.
const RATE: f32 = 0.5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Create,
    /// The workers from this one on have yet to push.
    Push(usize),
    Close,
    Read,
}

pub(super) struct Trainer {
    prng: Prng,
    method: Method,
    workers: usize,
    deadline_ms: Option<u64>,
    /// An operator closes each round with `MODEL.CLOSE`.
    has_operator: bool,
    round: u64,
    step: Step,
    vectors: Vec<Vec<f32>>,
    /// The aggregate of the previous round, which some rules start from.
    previous: Option<Vec<f32>>,
    parameters: Vec<f32>,
    /// The call in flight. A node that crashes drops its sender.
    call: Option<Receiver<Result<Replies, Failure>>>,
}

impl Trainer {
    pub fn new(seed: u64) -> Trainer {
        let mut prng = Prng::from_seed(seed);
        // With few workers, the vectors may be long enough to be stored in chunks. With many, a round is too
        // long to aggregate within one entry.
        let (workers, dimension) = [(8, 3), (8, 300), (64, 8)][prng.below(3) as usize];
        // The later rules need options and limits that this trainer does not draw.
        let rules = &Rule::ALL[..=Rule::Bulyan as usize];
        let rule = rules[prng.below(rules.len() as u64) as usize];
        let clip = (rule == Rule::CenteredClip).then_some(2.0);
        let method = Method { rule, faulty: 1, nnm: prng.chance(1, 3), clip };
        let deadline_ms = prng.chance(1, 2).then(|| 1 + prng.below(200));
        let (vectors, parameters) = (Vec::new(), vec![0.0; dimension]);
        Trainer {
            prng,
            method,
            workers,
            deadline_ms,
            has_operator: seed % 16 < 8,
            round: 0,
            step: Step::Create,
            vectors,
            previous: None,
            parameters,
            call: None,
        }
    }

    /// Whether it is between two rounds.
    pub fn is_idle(&self) -> bool {
        self.step == Step::Push(0) && self.call.is_none()
    }

    /// Draws the vectors of a round. Worker 0 is Byzantine.
    fn begin_round(&mut self) {
        let (count, dimension) = (
            self.workers - usize::from(self.deadline_ms.is_some() || self.has_operator),
            self.parameters.len(),
        );
        let mut value =
            |worker| (self.prng.below(2001) as f32 - 1000.0) * if worker == 0 { 1e27 } else { 1e-3 };
        self.vectors = (0..count).map(|worker| (0..dimension).map(|_| value(worker)).collect()).collect();
        self.step = Step::Push(0);
    }

    /// The workers, from `first` on, whose vectors fit into one call.
    fn pushers(&self, first: usize) -> std::ops::Range<usize> {
        first..self.vectors.len().min(first + CALL_BYTES_MAX / (4 * self.parameters.len()))
    }

    /// The commands of the current step.
    fn batch(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut add = |op, argv: String, vector: Option<&[f32]>| {
            batch::write(&mut out, op, 0, argv.split(' ').map(str::as_bytes).chain(vector.map(bytes_of)));
        };
        let Trainer { method, workers, round, .. } = self;
        match self.step {
            Step::Create => {
                let (dimension, rule) = (self.parameters.len(), method.rule.name());
                let mut argv =
                    format!("model DIM {dimension} WORKERS {workers} FAULTY 1 RULE {rule} LR {RATE}");
                argv.extend(method.nnm.then_some(" NNM"));
                argv.extend(method.clip.map(|radius| format!(" CLIP {radius}")));
                argv.extend(self.deadline_ms.map(|ms| format!(" DEADLINE {ms}")));
                add(Op::ModelCreate, argv, None);
            }
            Step::Push(first) => {
                for worker in self.pushers(first) {
                    add(Op::ModelPush, format!("model {round} {worker}"), Some(&self.vectors[worker]));
                }
            }
            Step::Close => add(Op::ModelClose, format!("model {round}"), None),
            Step::Read => {
                add(Op::ModelAggregate, format!("model {round}"), None);
                add(Op::ModelParams, format!("model VERSION {}", round + 1), None);
            }
        }
        out
    }

    /// Takes the replies to `batch`. Returns false if they are wrong.
    fn advance(&mut self, replies: &[u8]) -> bool {
        match self.step {
            // An earlier attempt may have succeeded without saying so.
            Step::Create => {
                self.begin_round();
                replies == b"+OK\r\n" || replies.starts_with(b"-BUSYKEY")
            }
            Step::Push(first) => {
                let pushers = self.pushers(first);
                let after = if self.has_operator { Step::Close } else { Step::Read };
                self.step = if pushers.end < self.vectors.len() { Step::Push(pushers.end) } else { after };
                replies == b"+OK\r\n".repeat(pushers.len())
            }
            // The deadline or an earlier attempt may have closed the round.
            Step::Close => {
                self.step = Step::Read;
                matches!(replies, b":0\r\n" | b":1\r\n")
            }
            Step::Read if replies == b"$-1\r\n$-1\r\n" => self.deadline_ms.is_some() && !self.has_operator,
            Step::Read => {
                let inputs: Vec<&[f32]> = self.vectors.iter().map(Vec::as_slice).collect();
                let step =
                    aggregate(self.method, &inputs, self.previous.as_deref()).expect("valid vectors").vector;
                self.parameters.iter_mut().zip(&step).for_each(|(parameter, step)| *parameter -= RATE * step);
                self.round += 1;
                let bulk = |vector| {
                    [format!("${}\r\n", 4 * step.len()).as_bytes(), bytes_of(vector), b"\r\n"].concat()
                };
                let expected =
                    [bulk(&step), format!("*2\r\n:{}\r\n", self.round).into(), bulk(&self.parameters)];
                self.previous = Some(step);
                self.begin_round();
                replies == expected.concat()
            }
        }
    }

    fn check(&mut self, replies: &[u8], is_lenient: bool) {
        let (step, round) = (self.step, self.round);
        let is_right = self.advance(replies) || is_lenient;
        hold!(MODEL_AGREEMENT, is_right, "{step:?} of round {round} got {}", replies.escape_ascii());
    }
}

impl World {
    /// Runs the trainer after its pause. While the cluster heals, it finishes its round and stops.
    pub(super) fn train(&mut self) {
        let Some(mut trainer) = self.trainer.take() else { return };
        match trainer.call.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) | None => {}
            Some(result) => {
                trainer.call = None;
                if let Ok(Ok(replies)) = result {
                    trainer.check(&replies.bytes, self.checks.lenient);
                }
            }
        }
        if !(self.is_healing && trainer.is_idle()) {
            let node = self.any_trusted();
            if let (None, Some(running)) = (&trainer.call, &self.nodes[node].instance) {
                let ((sender, receiver), is_write) = (channel(), trainer.step != Step::Read);
                running.caller.call(GROUP_ONE, trainer.batch().into(), is_write, move |result| {
                    drop(sender.send(result))
                });
                trainer.call = Some(receiver);
                self.plan_within(100, Event::GoOn { node, run_id: self.nodes[node].starts });
            }
            self.plan_within(PAUSE_US, Event::Trainer);
        }
        self.trainer = Some(trainer);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Swarm;
    use super::*;
    use crate::options::{Options, ProtocolName, SimLevel};
    use crate::violation::violates;

    #[test]
    fn rounds_complete_under_faults() {
        for protocol in [ProtocolName::Raft, ProtocolName::Pbft] {
            let options = Options { protocol, level: SimLevel::Two, ..Options::of(0) };
            let rounds = |seed| {
                let mut world = World::new(seed, Swarm::of(seed, &options));
                while world.trainer.as_ref().expect("the seed has one").round < 3 && world.now < 5_000_000_000
                {
                    world.tick();
                    world.harm();
                }
                world.trainer.map_or(0, |trainer| trainer.round)
            };
            // With an operator, and without.
            for seeds in [[7, 23, 39, 55], [15, 31, 47, 63]] {
                assert!(seeds.into_iter().any(|seed| 0 < rounds(seed)), "{protocol:?} {seeds:?}");
            }
        }
    }

    #[test]
    fn a_refused_push_and_a_wrong_aggregate_are_violations() {
        let mut trainer = Trainer::new(1);
        trainer.check(b"+OK\r\n", false);
        violates("model agreement", || trainer.check(b"-CONFLICT\r\n", false));
        trainer.step = Step::Read;
        violates("model agreement", || trainer.check(b"$4\r\nabcd\r\n", false));
    }
}
