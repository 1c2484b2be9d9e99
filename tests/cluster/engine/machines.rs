//! Tests the embedded engine with its default state machine and with custom ones, including machines that
//! panic or reject a snapshot.

use super::*;
use quorate::engine::{Context, SimpleMachine, StateMachine};
use quorate_core::machine::{Replies, Sessions};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::io::scratch::Scratch;

/// Keeps every command with its index. A query returns their hash.
#[derive(Default)]
pub struct Appender(Vec<u8>);

impl SimpleMachine for Appender {
    fn apply(&mut self, command: &[u8], context: &Context, reply: &mut Vec<u8>) {
        assert_ne!(command, b"panic", "the machine has a bug");
        self.0.extend([command, &context.slot.0.to_le_bytes()].concat());
        reply.extend(context.slot.0.to_string().bytes());
    }
    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(blake3::hash(&self.0).as_bytes());
    }
    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend(&self.0);
    }
    fn restore(&self, snapshot: &[u8]) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Ok(Appender(snapshot.to_vec()))
    }
}

/// Counts commands. Its snapshot is the count, repeated over many steps with chunks of an odd size.
#[derive(Default)]
struct SlowCounter {
    count: u64,
    /// The snapshot in progress: the count that it saves, the number of steps left, and whether a chunk is
    /// ready.
    saving: Option<(u64, usize, bool)>,
}

/// The number of steps, and so of chunks, in a snapshot of `SlowCounter`.
const STEPS: usize = 40;
/// How many copies of the count one chunk has.
const COPIES: usize = 1001;

impl StateMachine for SlowCounter {
    type Restore = Vec<u8>;
    type Error = std::fmt::Error;

    fn apply(&mut self, _: &[u8], _: &Context, _: Option<&mut Replies>) {
        self.count += 1;
    }
    fn query(&mut self, _: &[u8], _: u64, replies: &mut Replies) {
        replies.bytes.extend(self.count.to_string().bytes());
        replies.ends.push(replies.bytes.len() as u32);
    }
    fn size_bytes(&self) -> u64 {
        8
    }
    fn begin_snapshot(&mut self, _: SnapshotId, _: &Sessions) {
        assert!(self.saving.replace((self.count, STEPS, false)).is_none(), "the previous snapshot has ended");
    }
    fn snapshot_step(&mut self, _: usize) -> bool {
        let (_, left, is_ready) = self.saving.as_mut().unwrap();
        if 0 < *left && !*is_ready {
            (*left, *is_ready) = (*left - 1, true);
        }
        *left == 0
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        let (count, _, is_ready) = self.saving.as_mut().unwrap();
        std::mem::take(is_ready).then(|| count.to_le_bytes().repeat(COPIES).into())
    }
    fn snapshot_ready_bytes(&self) -> usize {
        0
    }
    fn end_snapshot(&mut self) {
        self.saving = None;
    }
    fn begin_restore(&self, _: SnapshotId) -> Vec<u8> {
        Vec::new()
    }
    fn restore_chunk(restore: &mut Vec<u8>, chunk: &[u8]) -> Result<(), Self::Error> {
        restore.extend(chunk);
        Ok(())
    }
    fn finish_restore(&self, restore: &mut Vec<u8>) -> Result<Sessions, Self::Error> {
        (*restore == restore[..8].repeat(STEPS * COPIES)).then(Sessions::default).ok_or(std::fmt::Error)
    }
    fn install(&mut self, restore: Vec<u8>) {
        *self = SlowCounter { count: u64::from_le_bytes(restore[..8].try_into().unwrap()), saving: None };
    }
}

/// Each case has a command and its expected reply. The cases run in order, and a malformed command returns
/// `null`.
#[test]
fn the_default_machine_is_a_map_and_accepts_any_bytes() {
    let engine = started(ConsensusEngine::new(config(1)), &ids(1)[0], NO_PEERS);
    let cases = [
        (r#"{"op": "set", "key": "k", "value": "é"}"#, "null"),
        (r#"{"op": "cas", "key": "k", "expected": "\u00e9", "value": {"b": 1, "a": [2]}}"#, "true"),
        (r#"{"op": "cas", "key": "k", "expected": null, "value": 3}"#, "false"),
        (r#"{"op": "cas", "key": "k", "expected": {"a": [2], "b": 1}, "value": ""}"#, "true"),
        (r#"["set", "k", 1]"#, "null"),
        (r#"{"op": "set", "key": 5, "value": 1}"#, "null"),
        ("{\0", "null"),
        (r#"{"op": "get", "key": "k"}"#, r#""""#),
        (r#"{"op": "delete", "key": "k"}"#, r#""""#),
        (r#"{"op": "cas", "key": "k", "value": 4}"#, "true"),
    ];
    for (command, reply) in cases {
        assert_eq!(block_on(engine.execute(command, "c")).unwrap().1, reply, "{command}");
    }
    assert_eq!(
        ["k", r#""k""#, r#"{"key": "k"}"#, "other"].map(|query| read(&engine, query)),
        ["4", "4", "4", "null"]
    );
    assert_eq!(engine.log().len(), cases.len());
}

#[test]
fn a_machine_that_saves_in_steps_is_restored_and_another_one_is_refused() {
    let (scratch, id) = (Scratch::new("engine-steps"), ids(1).remove(0));
    let data_dir = Some(scratch.path().into());
    let config = ConsensusConfig { snapshot_threshold: 3, machine_thread: true, data_dir, ..config(1) };
    let engine = started(ConsensusEngine::with_machine(config.clone(), SlowCounter::default), &id, NO_PEERS);
    (0..40).for_each(|_| assert_eq!(block_on(engine.execute("x", "c")).unwrap().1, ""));
    eventually(&engine, |engine| 0 < engine.get_metrics().snapshots);
    block_on(engine.stop()).unwrap();
    fails(block_on(ConsensusEngine::new(config).unwrap().start_node(&id, NO_PEERS)), "custom state machine");
    block_on(engine.start_node(&id, NO_PEERS)).unwrap();
    assert_eq!(read(&engine, ""), "40");
}

#[test]
fn a_panic_of_the_machine_fails_only_its_engine() {
    for machine_thread in [false, true] {
        let config = ConsensusConfig { machine_thread, ..config(1) };
        let engine =
            started(ConsensusEngine::with_simple_machine(config, Appender::default), &ids(1)[0], NO_PEERS);
        let (entry, reply) = block_on(engine.execute("x", "c")).unwrap();
        assert_eq!(reply, entry.index.to_string());
        assert!(matches!(block_on(engine.propose("panic", "c")), Err(Error::Indeterminate(_))));
        eventually(&engine, |engine| !engine.get_metrics().running);
        assert!(matches!(
            fails(block_on(engine.propose("x", "c")), "the machine has a bug"),
            Error::Failed(_)
        ));
    }
}

#[test]
fn a_node_stops_if_its_machine_rejects_the_snapshot_of_the_cluster() {
    let ids = ids(2);
    let config = ConsensusConfig { snapshot_threshold: 1, request_timeout_ms: 1000, ..config(1) };
    let leader =
        started(ConsensusEngine::with_simple_machine(config.clone(), Appender::default), &ids[0], NO_PEERS);
    (0..5).for_each(|_| drop(block_on(leader.propose("x", "c")).unwrap()));
    block_on(leader.create_snapshot()).unwrap();
    let other = started(ConsensusEngine::new(config), &ids[1], &ids[..1]);
    assert!(block_on(leader.add_node(&ids[1])).is_err());
    eventually(&other, |other| other.get_metrics().failure.is_some());
    fails(block_on(other.read_local("")), "run the same state machine on all nodes");
}
