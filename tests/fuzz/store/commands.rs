//! The fuzz target for sequences of inline commands, one per line. `WATCH`, `MULTI` and `EXEC` are encoded as
//! a front end would encode them. These lines are instructions to the harness:
//!
//! ```text
//! ONCE n command   runs the command as retry-safe request n
//! BATCH n          puts the next n commands into one batch
//! SLEEP ms         advances the log's time
//! FILL n           sets maxmemory, and leaves about n bytes free
//! RESTORE          restarts a replica from a snapshot
//! UPGRADE          raises the feature level
//! ```

use super::number;
use super::replicas::{Replicas, START, argv, is_ok, op_named};
use quorate_resp::Op;

/// The fuzzer's time limit applies to a whole input, so only this many lines of it run.
const LINES_MAX: usize = 400;
/// An input also ends once the stored data and the replies exceed this size.
const BYTES_MAX: u64 = 4 << 20;

#[derive(Default)]
struct Connection {
    /// The token of the latest `WATCH`, or 0.
    token: u64,
    /// The encoded commands queued since `MULTI`, if a transaction is open.
    transaction: Option<Vec<u8>>,
}

/// Runs the lines of `input`. Returns whether the first command of the last batch succeeded, in which case
/// the input counts as accepted.
pub fn check(replicas: &mut Replicas, input: &[u8]) -> bool {
    let (mut connection, mut batch, mut missing) = (Connection::default(), Vec::new(), 0);
    let (mut is_accepted, mut reply_bytes) = (false, 0);
    for argv in input.split(|byte| *byte == b'\n').take(LINES_MAX).map(argv) {
        let count = argv.get(1).and_then(|word| number::<u32>(word)).unwrap_or(0);
        match argv.first().map_or(&[][..], Vec::as_slice) {
            b"BATCH" => missing = count.min(16),
            b"SLEEP" => replicas.advance(count),
            b"FILL" => fill(replicas, count),
            b"RESTORE" if argv.len() == 1 => replicas.restore(),
            b"UPGRADE" => replicas.upgrade(),
            b"MULTI" => connection.transaction = Some(Vec::new()),
            _ => {
                let Some(command) = connection.encode(replicas, &argv) else { continue };
                batch.extend(command);
                missing = missing.saturating_sub(1);
                if missing == 0 {
                    let replies = replicas.submit(std::mem::take(&mut batch));
                    is_accepted = is_ok(&replies.bytes);
                    reply_bytes += replies.spent as u64;
                }
            }
        }
        if BYTES_MAX < replicas.store().memory() + reply_bytes {
            break;
        }
    }
    is_accepted
}

/// Sets a memory limit of 1 MiB, after filling the store to about `free` bytes below it.
fn fill(replicas: &mut Replicas, free: u32) {
    replicas.memory_mib_max = 0;
    for key in 0..20 {
        let missing = (1u64 << 20).saturating_sub(replicas.store().memory() + u64::from(free));
        if 0 < missing {
            replicas.call(Op::Append, &[&[key], &vec![key; missing.min(60_000) as usize]]);
        }
    }
    replicas.memory_mib_max = 1;
}

impl Connection {
    /// Encodes a command for a batch. Returns `None` if the command is unknown, or has been queued in a
    /// transaction.
    fn encode(&mut self, replicas: &Replicas, argv: &[Vec<u8>]) -> Option<Vec<u8>> {
        let (sequence, argv) = match argv {
            [once, sequence, rest @ ..] if once == b"ONCE" => (number::<u64>(sequence), rest),
            _ => (None, argv),
        };
        let (mut op, mut args) = (op_named(argv.first()?)?, argv[1..].to_vec());
        let ticket = |token: u64| [&[0; 4][..], &token.to_le_bytes()].concat();
        if op == Op::Exec {
            args = vec![ticket(std::mem::take(&mut self.token)), self.transaction.take()?];
        } else if op == Op::Watch {
            args.insert(0, [&ticket(self.token + 1)[..], &self.token.to_le_bytes()].concat());
            self.token += 1;
        }
        if let Some(sequence) = sequence {
            let (quota, client) = (u64::from(replicas.memory_mib_max) << 20, format!("{}-fuzz", START.0));
            let quorate_resp::batch::Code { opcode, extension } = op.into();
            let name = [
                &[opcode, extension << 1][..],
                &sequence.to_le_bytes(),
                &quota.to_le_bytes(),
                client.as_bytes(),
            ];
            args.insert(0, name.concat());
            op = Op::Once;
        }
        let command = replicas.encode(op, &args);
        let Some(steps) = &mut self.transaction else { return Some(command) };
        steps.extend(command);
        None
    }
}
