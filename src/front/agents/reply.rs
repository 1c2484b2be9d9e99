//! The agent that sends replies to clients.
//!
//! It receives *plans* from `Take`, which say where each connection's next replies come from, and *answers*,
//! the results of batches. `order` puts them into each connection's order, and keeps a *line* for each
//! connection, which is its sending state. A socket has one outstanding send, and replies that arrive
//! meanwhile go out with the next.

use crate::exchange::Collector;
use crate::outcome::{Finished, Kind};
use crate::replies::order::Order;
use crate::replies::plan::{Planned, Settled};
use crate::verify::Verification;
use hdrhistogram::Histogram;
use quorate_core::base::Instant;
use quorate_core::base::ring::Consumer;
use quorate_core::wire::hop::Answer;
use quorate_runtime::io::{self, Agent, Completion, Driver, Op, Token};
use quorate_runtime::meter::stages::Stage;
use quorate_runtime::meter::{Metered, Report, latencies};

/// The agent that orders replies and sends them to clients.
pub struct Reply {
    plans: Consumer<Planned>,
    /// The answers from the store, and from the replica.
    answers: [Consumer<Answer>; 2],
    /// Tells `Take` which batches are answered.
    settled: Settled,
    order: Order,
    /// Receives the answers, also those of other shards, and verifies them if the group requires that.
    collector: Collector,
    /// This agent's index in its event loop, which its I/O tokens carry.
    slot: u8,
    sends: u64,
    bytes_out: u64,
    /// The sent bytes that are not yet added to the node's statistics.
    unreported_bytes: u64,
    /// For each write batch answered in this turn, when its replies were produced.
    made: Vec<Instant>,
    /// Nanoseconds from then to the end of the turn, when the replies were passed to the kernel.
    reply: Histogram<u64>,
}

impl Reply {
    /// Creates the agent, which reports answered batches in `settled`. With `verification`, it sends only
    /// replies that other replicas confirm.
    pub fn new(
        plans: Consumer<Planned>,
        store_answers: Consumer<Answer>,
        replica_answers: Consumer<Answer>,
        settled: Settled,
        verification: Option<Verification>,
    ) -> Reply {
        let answers = [store_answers, replica_answers];
        Reply {
            plans,
            answers,
            settled,
            order: Order::new(),
            collector: Collector::alone(verification),
            slot: 0,
            sends: 0,
            bytes_out: 0,
            unreported_bytes: 0,
            made: Vec::new(),
            reply: latencies(),
        }
    }

    /// Connects the agent to the exchange between front ends and shards. Each batch's group then decides
    /// whether its answer is verified.
    pub fn collecting(self, collector: Collector) -> Reply {
        Reply { collector, ..self }
    }

    /// Drains the queues of plans and answers. `Take` runs on this thread, so an answer's plans always arrive
    /// before it.
    fn hear(&mut self, now: Instant) -> usize {
        let mut planned = 0;
        while let Some(Planned { conn_id, plan }) = self.plans.pop() {
            if let Some(matcher) = &mut self.collector.matcher {
                matcher.planned(&plan);
            }
            self.order.plan(conn_id, plan);
            planned += 1;
        }
        let deliver = |finished: Finished, made: Option<Instant>| {
            let (kind, number, outcome) = finished;
            self.made.extend(made);
            match kind {
                Kind::Write => self.order.answer_write(number, outcome),
                Kind::Read => self.order.answer_read(number, outcome),
            }
        };
        planned + self.collector.work(now, &mut self.answers, deliver)
    }

    /// Sends a connection's pending replies, or closes it.
    fn act(&mut self, conn_id: u32, driver: &mut dyn Driver) {
        let Some(line) = self.order.line(conn_id) else { return };
        if line.is_over() {
            driver.submit(Op::Close { fd: line.fd }, token(self.slot, conn_id, line.generation));
            return self.order.close(conn_id);
        }
        if line.sending || line.outbox.is_empty() {
            return;
        }
        let parts = line.outbox.take();
        line.handed(parts.iter().map(|p| p.len() as u64).sum());
        self.sends += 1;
        driver.submit(Op::Send { fd: line.fd, parts }, token(self.slot, conn_id, line.generation));
    }
}

fn token(slot: u8, conn_id: u32, generation: u32) -> Token {
    Token { agent: slot, value: u64::from(generation) << 32 | u64::from(conn_id) }
}

impl Agent for Reply {
    fn name(&self) -> &'static str {
        "reply"
    }

    fn start(&mut self, slot: u8, _driver: &mut dyn Driver) -> std::io::Result<()> {
        self.slot = slot;
        Ok(())
    }

    fn complete(&mut self, completion: Completion, _driver: &mut dyn Driver) {
        let conn_id = completion.token.value as u32;
        let generation = (completion.token.value >> 32) as u32;
        let Some(line) = self.order.line_of(conn_id, generation) else { return };
        match completion.outcome {
            io::Outcome::Sent { bytes, parts } => {
                let was_under_way = line.sent(bytes as u64);
                line.outbox.give_back(parts);
                self.bytes_out += bytes as u64;
                self.unreported_bytes += bytes as u64;
                self.order.sent(was_under_way);
                self.order.list(conn_id);
            }
            _ => {
                line.failed();
                self.order.break_off(conn_id);
            }
        }
    }

    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        if let Some(statistics) = self.settled.statistics.get() {
            self.order.statistics.get_or_insert_with(|| statistics.clone());
            if 0 < self.unreported_bytes {
                statistics.bytes_out.fetch_add(
                    std::mem::take(&mut self.unreported_bytes),
                    std::sync::atomic::Ordering::Relaxed,
                );
            }
        }
        let mut done = self.hear(driver.now());
        done += self.order.release_held();
        while let Some(conn_id) = self.order.next_ready() {
            self.act(conn_id, driver);
            done += 1;
        }
        done += self.order.advance_delays(driver.now());
        done += self.order.publish(&self.settled);
        if !self.made.is_empty() {
            let handed = driver.fresh();
            for made in self.made.drain(..) {
                self.reply.saturating_record(handed.since(made).as_nanos() as u64);
            }
        }
        done
    }

    fn deadline(&self) -> Option<Instant> {
        self.collector.deadline().into_iter().chain(self.order.deadline()).min()
    }
}

impl Metered for Reply {
    fn report(&self, to: &mut dyn Report) {
        to.counter("quorate_commands_answered_total", "Commands answered.", &[], self.order.answered);
        to.counter("quorate_client_sends_total", "Send operations to clients.", &[], self.sends);
        to.counter("quorate_client_sent_bytes_total", "Bytes sent to clients.", &[], self.bytes_out);
        let shard = ("shard", &*self.collector.shard().to_string());
        Stage::Reply.report(shard, &self.reply, to);
        if let Some(matcher) = &self.collector.matcher {
            matcher.report(to);
        }
        let help = "Client connections dropped because a send failed or the client did not read its replies.";
        to.counter("quorate_client_connections_broken_total", help, &[], self.order.broken);
        let help = "Bytes of replies waiting to be sent.";
        to.share("quorate_client_unsent_bytes", help, &[], self.order.unsent as f64);
    }
}
