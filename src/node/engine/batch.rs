//! The body of a log entry or a read: a batch of commands, each with its client id. It is little endian, without padding:
//!
//! ```text
//! format u8 = 1 · count u32 · (client id length u8 · client id · command length u32 · command)...
//! ```

use super::Error;
use quorate_core::limits::{BATCH_BYTES_MAX, BULK_BYTES_MAX};

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 5;
/// The largest command or query, in bytes.
pub const COMMAND_BYTES_MAX: usize = BULK_BYTES_MAX;
/// The longest client id, in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = u8::MAX as usize;

const _: () = assert!(HEADER_BYTES + 5 + CLIENT_ID_BYTES_MAX + COMMAND_BYTES_MAX <= BATCH_BYTES_MAX);

/// Fails unless a batch can hold this command.
pub(super) fn check(client_id: &str, command: &[u8]) -> Result<(), Error> {
    let too_long = |what, length, max, cure| {
        Err(Error::InvalidArgument(format!("the {what} has {length} bytes, but the limit is {max}; {cure}")))
    };
    if COMMAND_BYTES_MAX < command.len() {
        return too_long("command", command.len(), COMMAND_BYTES_MAX, "split it");
    }
    if CLIENT_ID_BYTES_MAX < client_id.len() {
        return too_long("client id", client_id.len(), CLIENT_ID_BYTES_MAX, "choose a shorter one");
    }
    Ok(())
}

/// A batch that is being written.
pub(super) struct Writer {
    bytes: Vec<u8>,
    count: u32,
}

impl Writer {
    pub fn with_capacity(bytes: usize) -> Writer {
        let mut bytes = Vec::with_capacity(bytes.max(HEADER_BYTES));
        bytes.extend_from_slice(&[FORMAT, 0, 0, 0, 0]);
        Writer { bytes, count: 0 }
    }
    pub fn count(&self) -> u32 {
        self.count
    }
    pub fn size(&self) -> usize {
        self.bytes.len()
    }
    /// Appends a command that has passed [`check`], and returns its position.
    pub fn push(&mut self, client_id: &str, command: &[u8]) -> u32 {
        self.bytes.push(client_id.len() as u8);
        self.bytes.extend_from_slice(client_id.as_bytes());
        self.bytes.extend_from_slice(&(command.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(command);
        self.count += 1;
        self.count - 1
    }
    pub fn finish(mut self) -> bytes::Bytes {
        self.bytes[1..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        // The log's cache and the journal hold the buffer for long, and count only its length.
        if 2 * self.bytes.len() < self.bytes.capacity() {
            self.bytes.shrink_to_fit();
        }
        self.bytes.into()
    }
}

/// The client ids and commands of a batch. A Byzantine node may send any bytes; the commands then end at the first flaw.
pub(super) fn commands(batch: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let (count, mut rest) = match batch.split_first_chunk::<HEADER_BYTES>() {
        Some(([FORMAT, count @ ..], rest)) => (u32::from_le_bytes(*count), rest),
        _ => (0, batch),
    };
    (0..count).map_while(move |_| {
        let (length, tail) = rest.split_first()?;
        let (client_id, tail) = tail.split_at_checked(usize::from(*length))?;
        let (length, tail) = tail.split_first_chunk()?;
        let (command, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = tail;
        Some((client_id, command))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &[u8] = b"\x01\x02\0\0\0\x02c1\x03\0\0\0abc\0\0\0\0\0";

    #[test]
    fn the_format_is_stable_and_a_truncated_batch_yields_only_whole_commands() {
        let mut writer = Writer::with_capacity(0);
        assert_eq!([writer.push("c1", b"abc"), writer.push("", b"")], [0, 1]);
        assert_eq!(writer.finish(), FIXTURE);
        let whole: [(&[u8], &[u8]); 2] = [(b"c1", b"abc"), (b"", b"")];
        assert_eq!(commands(FIXTURE).collect::<Vec<_>>(), whole);
        for length in 0..FIXTURE.len() {
            assert_eq!(commands(&FIXTURE[..length]).collect::<Vec<_>>(), whole[..usize::from(15 <= length)]);
        }
    }
}
