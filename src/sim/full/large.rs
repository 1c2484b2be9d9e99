//! A workload of large values with a time to live. They outgrow the quota of their class, so that its
//! replicas evict them.

use super::inspect::Waiter;
use super::operator::Command;
use super::world::World;
use crate::violation::hold;
use quorate_control::members::Request;
use quorate_core::base::{GroupId, Prng};
use quorate_core::machine::quota::Eviction;
use quorate_resp::blob::{CHUNK_BYTES, Part, Reference, Window};
use quorate_resp::{Op, batch};
use quorate_store::{Replies, Store};

/// A stored large value has the bytes that were sent. An acknowledged value is missing only if its class may
/// evict it.
const WHOLE: &str = "large values are whole";

const VALUES_MAX: usize = 28;
const VALUE_BYTES: usize = CHUNK_BYTES + 999;
const QUOTA_BYTES: u64 = 1 << 20;
/// Longer than any run.
const TTL_SECONDS: &[u8] = b"86400";

/// The values of a run.
#[derive(Default)]
pub(super) struct Large {
    /// Whether each was acknowledged.
    pub values: Vec<bool>,
    /// The operator has asked for eviction.
    pub may_evict: bool,
    /// The number of acknowledged values that replicas lack in the end.
    pub evicted: u64,
}

fn value(number: usize) -> Vec<u8> {
    let mut prng = Prng::from_seed(number as u64);
    std::iter::repeat_with(|| prng.next_u64().to_le_bytes()).flatten().take(VALUE_BYTES).collect()
}

/// The batches by which a front end sets a large value.
fn upload(key: &str, number: usize) -> Vec<Vec<u8>> {
    let (value, id) = (value(number), [number as u8; 24]);
    let parts = (0..).zip(value.chunks(CHUNK_BYTES)).map(|(chunk, bytes)| Part { chunk, len: bytes.len() });
    let command = batch::encode(Op::Set, &[key.as_bytes(), &Reference::encode(parts), b"EX", TTL_SECONDS]);
    let chunks = (0u32..).zip(value.chunks(CHUNK_BYTES).chain([&command[..]]));
    let mut batches =
        Vec::from_iter(chunks.map(|(at, bytes)| batch::encode(Op::Stage, &[&id, &at.to_le_bytes(), bytes])));
    let reference = Reference::encode([Part { chunk: batches.len() as u64 - 1, len: command.len() }]);
    batches.push(batch::encode(Op::Staged, &[&id, &reference, &[0; 8]]));
    batches
}

/// The payload of a bulk reply.
fn ask(store: &mut Store, op: Op, argument: &[u8]) -> Option<Vec<u8>> {
    let mut replies = Replies::default();
    store.read(&batch::encode(op, &[argument]), &mut replies);
    let start = replies.bytes.iter().position(|byte| *byte == b'\n')? + 1;
    replies.bytes.get(start..replies.bytes.len() - 2).map(<[u8]>::to_vec)
}

impl World {
    /// The name and the prefix of the class that gets the large values.
    fn large_class(&self) -> Option<(String, String)> {
        let class = self.swarm.groups.as_ref().filter(|_| self.swarm.has_large_values)?.classes.first()?;
        (!class.protocol.capabilities().is_eventual()).then_some((class.name.clone(), class.prefix.clone()))
    }

    /// The key of a large value. One hash tag keeps all of them in one partition.
    fn large_key(&self, number: usize) -> Option<String> {
        self.large_class().map(|(_, prefix)| format!("{prefix}{{large}}{number}"))
    }

    pub(super) fn send_large_value(&mut self) {
        let number = self.large.values.len();
        let Some(key) = self.large_key(number).filter(|_| number < VALUES_MAX && self.prng.chance(1, 4))
        else {
            return;
        };
        let node = self.any_trusted();
        let Some(group) = self.routes(node).map(|routes| routes.router.group_of(key.as_bytes())) else {
            return;
        };
        self.say_of(node, format_args!("< group {group}: the large value {key}"));
        self.large.values.push(false);
        let mut batches = upload(&key, number).into_iter().peekable();
        while let Some(batch) = batches.next() {
            let waiter = if batches.peek().is_some() { Waiter::Nobody } else { Waiter::Large(number) };
            self.submit_batch((node, group), batch, None, waiter);
        }
    }

    /// Returns the command that turns on eviction for the class, once it has some large values. No other key
    /// of the class has a time to live.
    pub(super) fn begin_eviction(&mut self) -> Option<Command> {
        let (name, _) =
            self.large_class().filter(|_| !self.large.may_evict && 3 < self.large.values.len())?;
        self.large.may_evict = true;
        let policies =
            [Eviction::VolatileLru, Eviction::VolatileLfu, Eviction::VolatileRandom, Eviction::VolatileTtl];
        Some(Command::Submit(Request::Quota(name, QUOTA_BYTES, Some(policies[self.prng.below(4) as usize]))))
    }

    /// Checks the large values after the faults, once the replicas are equal.
    pub(super) fn check_large_values(&mut self, live: &[usize]) {
        let catalog = self.catalog();
        let class = self.large_class().and_then(|(name, _)| catalog.named(&name));
        let may_evict = class.is_some_and(|class| catalog.eviction(class) != Eviction::Never);
        for (number, is_acknowledged) in self.large.values.clone().into_iter().enumerate() {
            let key = self.large_key(number).expect("it was sent");
            for &node in live {
                // Enter the node's simulated environment, because the values may have to be read from disk.
                let (mut data_disk, instance) =
                    (self.nodes[node].data_disk.clone(), self.nodes[node].instance.as_ref());
                let _entered = instance
                    .map(|it| it.admin_thread.process.enter(it.driver.now, it.driver.wall, &mut data_disk));
                let group: Option<GroupId> = self.routes(node).map(|it| it.router.group_of(key.as_bytes()));
                let group = group.filter(|id| self.group(node, *id).is_some_and(|it| it.is_settled_member()));
                let Some(store) = group.and_then(|id| self.store(node, id)).filter(|it| !it.is_empty())
                else {
                    continue;
                };
                let Some(reply) = ask(store, Op::Get, key.as_bytes()) else {
                    hold!(WHOLE, may_evict || !is_acknowledged, "node {} has lost {key}", node + 1);
                    self.large.evicted += u64::from(is_acknowledged);
                    continue;
                };
                let found = Window::split_reply(&reply).and_then(|(_, window)| ask(store, Op::Fetch, window));
                hold!(WHOLE, found == Some(value(number)), "{key} has other bytes at node {}", node + 1);
            }
        }
    }
}
