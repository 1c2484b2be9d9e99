//! *Stages* a command that does not fit a log entry: uploads it in chunks, and then sends one `STAGED`
//! command that runs it (`resp::blob`).
//!
//! The command stays at the front of the connection's input meanwhile, and each attempt to submit it sends
//! further chunks. Only a window of chunks is in flight, so the commands of other clients pass between them.
//! Nothing has an effect before `STAGED`.
//!
//! A group at its memory quota must still answer the retry of a `ONCE` that it has executed. To recognise the
//! retry it needs only the hash of the large values, so the front end sends a *lookup*: the command without
//! those values. A lookup still sends one byte for each of their chunks, so that the window paces the hashing
//! and no single pass of the event loop hashes everything.

use super::groups::Handle;
use super::retries::warn_of_retry;
use super::{CommandCounts, Refusal, Session, SessionContext, Stop, Submission};
use crate::batching::gather::Cost;
use crate::batching::reply_size::{SMALL_BYTES, batch_bytes};
use crate::outcome::Kind as BatchKind;
use crate::replies::plan::Purpose;
use bytes::BufMut;
use quorate_core::base::{GroupId, Instant};
use quorate_core::limits::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, BATCH_BYTES_MAX, STAGED_COMMAND_BYTES_MAX};
use quorate_resp::Op;
use quorate_resp::batch::{Frames, write_frame};
use quorate_resp::blob::{CHUNK_BYTES, Part, RESERVED_VALUE, Reference, UploadId, is_reference, mark_values};
use quorate_resp::coordination::COMMAND_BYTES_MAX;
use quorate_resp::named::{NAME_BYTES_MAX, Name};
use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

/// The limits of a connection's window, in chunks. It doubles while half of it is answered within `FAST`, and halves beyond `SLOW`, so
/// that on a slow link or disk neither the chunks nor the commands behind them time out.
const WINDOW_MIN: u64 = 2;
pub(crate) const WINDOW_FIRST: u64 = 16;
const WINDOW_MAX: u64 = 64;
const FAST: Duration = Duration::from_millis(150);
const SLOW: Duration = Duration::from_millis(400);
/// How often a chunk is sent again after a failure of its batch, for example during an election.
const RETRIES_MAX: u32 = 4;

/// A command whose chunks are being sent.
#[derive(Debug)]
pub(crate) struct Upload {
    id: UploadId,
    /// The upload's group, and `Groups::version` at its beginning. The upload restarts if either changes.
    target: (GroupId, u64),
    layout: Layout,
    /// The index of the next chunk.
    next: usize,
    /// The hash of the large values of a `ONCE` command, and the number of chunks hashed so far.
    fingerprint: Option<(blake3::Hasher, usize)>,
    /// What the command may add to the store beside its large values.
    growth: u64,
    /// Whether the command runs in a full store, so that its chunks must be admitted too.
    may_pass_limit: bool,
    /// The connection's command count (`Output::planned`) before the chunk at which sending began or began
    /// again, and that chunk's index.
    start: (u64, usize),
    /// How often the upload has gone back to that chunk.
    retries: u32,
    /// Since when it waits for half of a full window.
    waiting_since: Option<Instant>,
    /// It cannot go on before this many of the connection's commands are answered.
    pub resume_at: u64,
}

/// A command cut into chunks: first its large values, then `body`.
#[derive(Debug, Default)]
struct Layout {
    /// For each chunk of a value, the argument that holds it and its range there.
    values: Vec<(usize, Range<usize>)>,
    /// The encoded command, with references in place of those values.
    body: Vec<u8>,
    /// The command is only a lookup: it must not run, and its references are empty.
    is_lookup: bool,
}

/// The text of an error reply.
type Refused = Cow<'static, str>;

/// Whether a command must be staged. `bytes` is its `batch_bytes`.
#[inline]
pub(crate) fn is_large<'a>(bytes: usize, args: &(impl Iterator<Item = &'a [u8]> + Clone)) -> bool {
    4 * ARGUMENTS_MAX < bytes && (BATCH_BYTES_MAX < bytes || ARGUMENTS_MAX < args.clone().count())
}

impl Layout {
    /// Cuts a command into chunks. `is_full` means that the group has reached its memory quota, which makes a
    /// `ONCE` a lookup.
    fn of(op: Op, flags: u8, args: &[&[u8]], is_full: bool) -> Result<Layout, Refused> {
        let name = args.first().filter(|_| op == Op::Once).and_then(|name| Name::decode(name));
        let (inner, first) = name.map_or((op, 0), |name| (name.op, 1));
        let is_lookup = name.is_some_and(|name| name.is_full || is_full);
        let (mut layout, mut buffer) = (Layout { is_lookup, ..Layout::default() }, [0; NAME_BYTES_MAX]);
        let mut encoded = Vec::new();
        if let Some(name) = name {
            encoded.push(Cow::Borrowed(Name { is_full: is_lookup, ..name }.encode(&mut buffer)));
        }
        if let (Op::Exec, &[ticket, steps]) = (inner, &args[first..]) {
            encoded.extend([ticket.into(), layout.transaction(first + 1, steps)?.into()]);
        } else {
            for (index, (arg, is_value)) in (first..).zip(mark_values(inner, args[first..].iter().copied())) {
                encoded.push(layout.argument((index, 0), arg, is_value)?);
            }
        }
        check_size(batch_bytes(encoded.iter().map(|arg| &**arg)))?;
        write_frame(&mut layout.body, op, flags, encoded.iter().map(|arg| &**arg));
        Ok(layout)
    }

    /// The steps of a transaction, which are the argument at `index`, with references in place of their large values.
    fn transaction(&mut self, index: usize, steps: &[u8]) -> Result<Vec<u8>, Refused> {
        let mut out = Vec::new();
        for step in Frames::new(steps) {
            // A step that is not a store command holds a local reply. Treat it as `EXEC`, none of whose
            // arguments is a value.
            let op = step.command().map_or(Op::Exec, |command| command.op);
            let encode = |(arg, is_value): (_, _)| {
                let offset = <[u8]>::as_ptr(arg).addr() - steps.as_ptr().addr();
                self.argument((index, offset), arg, is_value)
            };
            let args: Vec<_> = mark_values(op, step.args()).map(encode).collect::<Result<_, _>>()?;
            check_size(out.len() + batch_bytes(args.iter().map(|arg| &**arg)))?;
            write_frame(&mut out, step.code(), step.flags, args.iter().map(|arg| &**arg));
        }
        Ok(out)
    }

    /// Returns what the body holds for `arg`: the argument itself, or a reference if it is a large value,
    /// whose chunks are then listed. `arg` lies at `offset` of the command's argument at `index`.
    fn argument<'a>(
        &mut self,
        (index, offset): (usize, usize),
        arg: &'a [u8],
        is_value: bool,
    ) -> Result<Cow<'a, [u8]>, Refused> {
        if !is_value && ARGUMENT_BYTES_MAX < arg.len() {
            return Err(not_a_value(arg.len()).into());
        } else if is_value && is_reference(arg) {
            return Err(RESERVED_VALUE.into());
        } else if !is_value || arg.len() <= CHUNK_BYTES {
            return Ok(arg.into());
        }
        let reference = parts(self.values.len(), if self.is_lookup { 0 } else { arg.len() });
        let end = offset + arg.len();
        self.values
            .extend((offset..end).step_by(CHUNK_BYTES).map(|at| (index, at..end.min(at + CHUNK_BYTES))));
        Ok(reference.into())
    }

    fn chunk<'a>(&'a self, index: usize, args: &[&'a [u8]]) -> Option<&'a [u8]> {
        match self.values.get(index) {
            Some((argument, range)) => Some(&args[*argument][range.clone()]),
            None => self.body.chunks(CHUNK_BYTES).nth(index - self.values.len()),
        }
    }
}

/// A reference to `len` bytes in the chunks of an upload from `first` on.
fn parts(first: usize, len: usize) -> Vec<u8> {
    let part = |(chunk, at): (u64, usize)| Part { chunk, len: CHUNK_BYTES.min(len - at) };
    Reference::encode((first as u64..).zip((0..len).step_by(CHUNK_BYTES)).map(part))
}

fn check_size(bytes: usize) -> Result<(), Refused> {
    if bytes <= STAGED_COMMAND_BYTES_MAX {
        return Ok(());
    }
    let error = format!(
        "ERR apart from its values of more than {CHUNK_BYTES} bytes, the command exceeds the fixed limit of \
         {STAGED_COMMAND_BYTES_MAX} bytes; split it"
    );
    Err(error.into())
}

pub(crate) fn not_a_value(len: usize) -> String {
    format!(
        "ERR an argument of {len} bytes exceeds the fixed limit of {ARGUMENT_BYTES_MAX} bytes for keys, fields and options; \
         client.bulk_bytes_max applies only to values that are stored"
    )
}

impl Session {
    /// Like `submit`, for a command that `is_large`. `None` if it goes to the coordinator like any other, which stages its parts.
    #[cold]
    pub(crate) fn submit_large(
        &mut self,
        context: &mut SessionContext,
        command: Submission,
        args: &[&[u8]],
        counts: &CommandCounts,
    ) -> Option<Result<(), Refusal>> {
        if !context.groups[command.handle].id.is_class() {
            return Some(self.stage(context, command, args, counts));
        }
        let error = match command.bytes {
            ..=COMMAND_BYTES_MAX => Layout::of(command.op, 0, args, false).err()?,
            bytes => {
                let error = format!(
                    "ERR a command of {bytes} bytes exceeds the fixed limit of {COMMAND_BYTES_MAX} for keys in several partitions; \
                     split it, or send a pipeline without MULTI"
                );
                if command.op == Op::Once { warn_of_retry(&error) } else { error }.into()
            }
        };
        Some(Err(Refusal::Error(error)))
    }

    /// Submits the command once all its chunks are in the log.
    fn stage(
        &mut self,
        context: &mut SessionContext,
        command: Submission,
        args: &[&[u8]],
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let target = (context.groups[command.handle].id.group(), context.groups.version());
        let mut upload = match self.current.upload.take().filter(|upload| upload.target == target) {
            Some(upload) => upload,
            None => Box::new(self.begin_upload(context, command, args, counts, false)?),
        };
        let outcome = self.send_chunks(context, command.handle, &mut upload, args, counts).and_then(|()| {
            let Upload { id, layout, fingerprint, growth, .. } = &*upload;
            let body = parts(layout.values.len(), layout.body.len());
            let fingerprint = fingerprint.as_ref().map_or([0; 32], |(hasher, _)| hasher.finalize().into());
            let args = [&id[..], &body, &fingerprint[..8]].into_iter();
            let (bytes, cost) = (batch_bytes(args.clone()), Cost { growth: *growth, ..command.cost });
            self.submit(context, Submission { op: Op::Staged, bytes, cost, ..command }, args, counts)
        });
        match outcome {
            Ok(()) => context.counters.staged += 1,
            Err(Refusal::Wait(_)) => self.current.upload = Some(upload),
            // A node without a replica learns only now that the group is full, and starts again with a
            // lookup.
            Err(Refusal::Error(ref error))
                if error.starts_with("OOM") && command.op == Op::Once && !upload.layout.is_lookup =>
            {
                let lookup = Submission { cost: Cost { growth: 0, ..command.cost }, ..command };
                self.current.upload = Some(Box::new(self.begin_upload(context, lookup, args, counts, true)?));
                return self.stage(context, lookup, args, counts);
            }
            Err(Refusal::Error(_)) => {}
        }
        outcome
    }

    fn begin_upload(
        &mut self,
        context: &mut SessionContext,
        Submission { handle, op, cost, .. }: Submission,
        args: &[&[u8]],
        counts: &CommandCounts,
        is_full: bool,
    ) -> Result<Upload, Refusal> {
        let group = &context.groups[handle];
        // The outcome of an earlier command can still break the watch, whose token is encoded now.
        if self.watch.token != 0 && counts.answered < self.output.planned {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if context.groups.is_full_by(handle, cost.growth) {
            return Err(Refusal::Error(context.refuse_as_full()));
        }
        let layout = Layout::of(op, self.flags(), args, is_full).map_err(Refusal::Error)?;
        let value_bytes: usize = layout.values.iter().map(|(_, range)| range.len()).sum();
        context.uploads += 1;
        let mut id = UploadId::default();
        let mut out = &mut id[..];
        out.put_u64_le(context.view.incarnation);
        out.put_u64_le(context.clock.0);
        out.put_u64_le(u64::from(context.shard) << 56 | context.uploads);
        Ok(Upload {
            id,
            target: (group.id.group(), context.groups.version()),
            fingerprint: (op == Op::Once && 0 < value_bytes).then(Default::default),
            growth: cost.growth.saturating_sub(value_bytes as u64),
            may_pass_limit: cost.growth == 0,
            layout,
            next: 0,
            start: (self.output.planned, 0),
            retries: 0,
            waiting_since: None,
            resume_at: 0,
        })
    }

    /// Returns `Ok` once every chunk has been stored. The context then has space for one more command.
    fn send_chunks(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        upload: &mut Upload,
        args: &[&[u8]],
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        if let Some(since) = upload.waiting_since.take() {
            let waited = context.now.since(since);
            let window = if waited < FAST {
                2 * self.current.window
            } else if SLOW < waited {
                self.current.window / 2
            } else {
                self.current.window
            };
            self.current.window = window.clamp(WINDOW_MIN, WINDOW_MAX);
        }
        self.recover(upload, counts)?;
        while let Some(chunk) = upload.layout.chunk(upload.next, args) {
            let unanswered = self.output.planned - counts.answered.max(upload.start.0);
            // The window covers the other connections' commands too, but each connection may have one chunk in flight.
            let is_crowded =
                self.current.window * CHUNK_BYTES as u64 <= context.groups[handle].gather.pending_bytes();
            let sent = if WINDOW_MAX <= unanswered || 0 < unanswered && is_crowded {
                Err(Stop::Waiting)
            } else {
                let is_omitted = upload.layout.is_lookup && upload.next < upload.layout.values.len();
                let chunk = if is_omitted { &chunk[..1] } else { chunk };
                let index = (upload.next as u32).to_le_bytes();
                let growth = if upload.may_pass_limit { 0 } else { chunk.len() as u64 };
                let cost = Cost { growth, reply: SMALL_BYTES };
                context.send_internal(
                    handle,
                    BatchKind::Write,
                    Purpose::Chunk,
                    cost,
                    &[&upload.id, &index, chunk],
                )
            };
            match sent {
                Ok(()) => {}
                Err(stop) if unanswered == 0 => return Err(Refusal::Wait(stop)),
                Err(_) => {
                    // Each attempt parses the command again, so it waits for half of the answers.
                    (upload.resume_at, upload.waiting_since) =
                        (self.output.planned - unanswered / 2, Some(context.now));
                    return Err(Refusal::Wait(Stop::Waiting));
                }
            }
            if let Some((hasher, hashed)) = &mut upload.fingerprint
                && *hashed == upload.next
                && upload.next < upload.layout.values.len()
            {
                hasher.update(chunk);
                *hashed += 1;
            }
            upload.next += 1;
            self.output.planned += 1;
        }
        upload.resume_at = self.output.planned;
        if counts.answered < self.output.planned { Err(Refusal::Wait(Stop::Waiting)) } else { Ok(()) }
    }

    /// After an error for a chunk: waits for the later ones, and then goes back to it or gives up.
    fn recover(&mut self, upload: &mut Upload, counts: &CommandCounts) -> Result<(), Refusal> {
        let mut failed = self.flow.chunk_error();
        if failed.is_some() && counts.answered < self.output.planned {
            upload.resume_at = self.output.planned;
            return Err(Refusal::Wait(Stop::Waiting));
        }
        // An error before `start` belongs to an earlier, abandoned upload.
        let Some((position, error)) = failed.take().filter(|(position, _)| upload.start.0 <= *position)
        else {
            return Ok(());
        };
        let index = upload.start.1 + (position - upload.start.0) as usize;
        upload.retries = if index == upload.start.1 { upload.retries + 1 } else { 1 };
        // If the first chunk fails, no progress is lost, so the command fails at once, as a small one would.
        if !error.may_retry || index == 0 || RETRIES_MAX < upload.retries {
            return Err(Refusal::Error(error.text.into()));
        }
        (upload.start, upload.next, self.current.window) = ((self.output.planned, index), index, WINDOW_MIN);
        Ok(())
    }
}
