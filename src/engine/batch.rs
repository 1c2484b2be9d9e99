//! Encodes the body of an engine's log entry or read: a batch of commands, each with its client id. It is
//! little endian, without padding:
//!
//! ```text
//! format u8 = 1 · count u32 · (client id length u8 · client id · command length u32 · command)...
//! format u8 = 2 · is bound u8 · a command of the store on a model
//! format u8 = 3 · upload id · first chunk u32 · bytes          a part of a body that does not fit an entry
//! format u8 = 4 · upload id · length u32                       joins the parts and applies that body
//! ```
//!
//! A *model* is a vector of machine-learning parameters, to which workers push updates. With *is bound*, each
//! node may push for only one worker. The formats from 2 on need feature level 4.

use super::Error;
use quorate_core::limits::{BATCH_BYTES_MAX, BULK_BYTES_MAX, STAGED_COMMAND_BYTES_MAX};
use quorate_resp::blob::{CHUNK_BYTES, UploadId};

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 5;
const ON_MODEL: u8 = 2;
const PART: u8 = 3;
const JOIN: u8 = 4;
const CHUNKS_PER_PART: usize = 8;
/// The largest command, in bytes. A query may have 1 MiB.
pub const COMMAND_BYTES_MAX: usize = STAGED_COMMAND_BYTES_MAX - BULK_BYTES_MAX;
/// The largest command that one entry holds.
pub(super) const INLINE_BYTES_MAX: usize = BULK_BYTES_MAX;
/// The longest client id, in bytes.
pub const CLIENT_ID_BYTES_MAX: usize = u8::MAX as usize;

const _: () = assert!(HEADER_BYTES + 5 + CLIENT_ID_BYTES_MAX + INLINE_BYTES_MAX <= BATCH_BYTES_MAX);

/// Fails unless a batch can hold this command.
pub(super) fn check(client_id: &str, command: &[u8], bytes_max: usize) -> Result<(), Error> {
    let too_long = |what, length, max, cure| {
        Err(Error::InvalidArgument(format!("the {what} has {length} bytes, but the limit is {max}; {cure}")))
    };
    if bytes_max < command.len() {
        return too_long("command", command.len(), bytes_max, "split it");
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
    /// A body with one command on a model. With `is_bound`, the store lets each node push for only one
    /// worker.
    pub fn on_model(frame: &[u8], is_bound: bool) -> Writer {
        Writer { bytes: [&[ON_MODEL, is_bound.into()], frame].concat(), count: 1 }
    }

    /// Splits a large body into the entries that carry it. All but the last count as having no commands.
    pub fn split(self, upload: UploadId) -> Vec<Writer> {
        let (count, body) = (self.count, self.finish());
        let entry = |format, number: usize, bytes: &[u8], count| Writer {
            bytes: [&[format][..], &upload, &(number as u32).to_le_bytes(), bytes].concat(),
            count,
        };
        let parts = body.chunks(CHUNKS_PER_PART * CHUNK_BYTES).enumerate();
        parts
            .map(|(at, part)| entry(PART, at * CHUNKS_PER_PART, part, 0))
            .chain([entry(JOIN, body.len(), &[], count)])
            .collect()
    }

    /// Whether this is an ordinary batch (format 1), to which commands can be appended.
    pub fn takes_commands(&self) -> bool {
        self.bytes[0] == FORMAT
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
        if self.takes_commands() {
            self.bytes[1..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        }
        // The log cache and the journal keep the buffer for a long time, and account only for its length, not
        // its capacity.
        if 2 * self.bytes.len() < self.bytes.capacity() {
            self.bytes.shrink_to_fit();
        }
        self.bytes.into()
    }
}

/// A decoded body of format 2, 3 or 4: a command on a model, a part of a large body, or the join of such
/// parts.
pub(super) enum Special<'a> {
    OnModel { frame: &'a [u8], is_bound: bool },
    Part { upload: &'a UploadId, first: u32, bytes: &'a [u8] },
    Join { upload: &'a UploadId, length: u32 },
}

impl Special<'_> {
    pub fn of(body: &[u8]) -> Option<Special<'_>> {
        let (format, rest) = match body {
            [ON_MODEL, is_bound, frame @ ..] => {
                return Some(Special::OnModel { frame, is_bound: *is_bound != 0 });
            }
            [format @ (PART | JOIN), rest @ ..] => (*format, rest),
            _ => return None,
        };
        let (upload, rest) = rest.split_first_chunk()?;
        let (number, bytes) =
            rest.split_first_chunk().map(|(number, bytes)| (u32::from_le_bytes(*number), bytes))?;
        Some(if format == PART {
            Special::Part { upload, first: number, bytes }
        } else {
            Special::Join { upload, length: number }
        })
    }
}

/// The client ids and commands of a batch. A Byzantine node may send any bytes, so the iterator ends at the
/// first malformed command.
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

    #[test]
    fn the_further_formats_are_fixed() {
        let parts: Vec<_> =
            Writer::on_model(b"abc", true).split([7; 24]).into_iter().map(Writer::finish).collect();
        assert_eq!(
            parts,
            [
                [&[3][..], &[7; 24], b"\0\0\0\0\x02\x01abc"].concat(),
                [&[4][..], &[7; 24], b"\x05\0\0\0"].concat()
            ]
        );
        assert!(matches!(Special::of(&parts[1]), Some(Special::Join { length: 5, .. })));
        assert!((0..29).all(|length| Special::of(&parts[0][..length]).is_none()));
    }
}
