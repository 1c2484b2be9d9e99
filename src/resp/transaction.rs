//! The encoding of `WATCH` and `EXEC` in a batch.
//!
//! ```text
//! WATCH   [connection u32 · token u64 · previous token u64] [key]...
//! EXEC    [connection u32 · token u64 · lock u64...] [steps]
//! ```
//! The front end gives each `WATCH` a new token. Token 0 means that the connection watches nothing. `steps`
//! holds the transaction's commands in the layout of a batch, with two more opcodes, [`LITERAL`] and
//! [`TIME`]. A transaction is one command, so no batch boundary can split it.
//!
//! From feature level 5 on, an `EXEC` in a class with partitions carries the locks on its watched keys
//! (`coordination::locks`).

use crate::Op;

/// Marks an `EXEC` as one group's share of a transaction across partitions, built by a coordinator. Other
/// groups run the rest of the transaction, so this group may not abort it. On a command that a coordinator
/// runs in several steps (a "program" in `coordination`), the flag says that the steps' writes take effect
/// only with the commit. It has an effect from feature level 6 on.
pub const FLAG_SHARE: u8 = 4;

/// Marks a step that can block, in an `EXEC` that stands for the beginning of a pipeline. From feature level 6
/// on, the transaction ends before this step if the step finds nothing, or if the replies so far are long.
/// Its reply then has fewer elements.
pub const FLAG_ENDS: u8 = 4;

/// The error of a command that has had no effect because of `cause`.
pub fn stopped(op: Op, cause: &str) -> String {
    match op {
        Op::Exec => format!("EXECABORT Transaction discarded because of: {cause}"),
        Op::Eval | Op::Evalsha if !cause.ends_with("changed nothing") => {
            format!("{}. The script has changed nothing.", cause.trim_end_matches('.'))
        }
        _ => cause.into(),
    }
}

/// The opcode of a step whose only argument is its reply, for a command such as `PING` that the front end has
/// already answered.
pub const LITERAL: u8 = 254;
/// A step that replies with the timestamp of its log entry.
pub const TIME: u8 = 255;

/// Bytes of an `EXEC` command in a batch, without its steps.
pub const EXEC_OVERHEAD: usize = 8 + (4 + Ticket::BYTES) + 4;

/// Identifies the latest `WATCH` of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// The connection's index in its front end. A later connection reuses it.
    pub connection: u32,
    /// Unique within one run of the front end.
    pub token: u64,
}

impl Ticket {
    const BYTES: usize = 12;

    pub fn encode(self) -> [u8; Ticket::BYTES] {
        let mut bytes = [0; Ticket::BYTES];
        bytes[..4].copy_from_slice(&self.connection.to_le_bytes());
        bytes[4..].copy_from_slice(&self.token.to_le_bytes());
        bytes
    }
    pub fn decode(bytes: &[u8]) -> Option<Ticket> {
        let (connection, token) = bytes.split_first_chunk()?;
        let token = u64::from_le_bytes(token.try_into().ok()?);
        Some(Ticket { connection: u32::from_le_bytes(*connection), token })
    }

    /// The ticket and the encoded locks in the first argument of an `EXEC`.
    pub fn decode_with_locks(bytes: &[u8]) -> Option<(Ticket, &[u8])> {
        let (ticket, locks) = bytes.split_at_checked(Ticket::BYTES)?;
        Some((Ticket::decode(ticket)?, locks))
    }

    /// The first argument of a `WATCH` that follows the one with the token `previous`.
    pub fn encode_after(self, previous: u64) -> [u8; Ticket::BYTES + 8] {
        let mut bytes = [0; Ticket::BYTES + 8];
        bytes[..Ticket::BYTES].copy_from_slice(&self.encode());
        bytes[Ticket::BYTES..].copy_from_slice(&previous.to_le_bytes());
        bytes
    }
    /// Reads what `encode_after` has written: the ticket and the previous token.
    pub fn decode_after(bytes: &[u8]) -> Option<(Ticket, u64)> {
        let (ticket, previous) = bytes.split_last_chunk()?;
        Some((Ticket::decode(ticket)?, u64::from_le_bytes(*previous)))
    }
}
