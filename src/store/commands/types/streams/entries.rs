//! Commands that add, list and delete the entries of a stream.

use super::id::Id;
use super::is;
use super::layout::{Stream, Writer, id_of, write_entries};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// Trimming with `~` removes entries in multiples of this number, as Redis does with its default node size.
pub(super) const NODE_ENTRIES: usize = 100;
/// The default `LIMIT` of trimming with `~`.
const TRIMMED_MAX: usize = 100 * NODE_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    Length(usize),
    FirstId(Id),
}

/// The options that `XADD` and `XTRIM` share.
#[derive(Default)]
struct Trimming {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

/// Parses a non-negative integer.
fn natural(text: &[u8], error: &'static str) -> Result<usize, CommandError> {
    usize::try_from(integer(text)?).map_err(|_| CommandError::text(error))
}

impl Trimming {
    /// Reads the values of `option` from `args`. Returns false if it is not a trimming option.
    fn parse(&mut self, option: &[u8], args: &mut Args<'_>) -> Result<bool, CommandError> {
        let is_known = is(option, "LIMIT") || is(option, "MAXLEN") || is(option, "MINID");
        let Some(mut value) = is_known.then(|| args.next()).flatten() else { return Ok(false) };
        if is(option, "LIMIT") {
            self.limit = Some(natural(value, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(true);
        }
        if self.threshold.is_some() {
            let error = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
            return Err(CommandError::text(error));
        }
        if matches!(value, b"~" | b"=")
            && let Some(threshold) = args.next()
        {
            (self.is_approximate, value) = (value == b"~", threshold);
        }
        self.threshold = Some(match is(option, "MAXLEN") {
            true => Threshold::Length(natural(value, "ERR The MAXLEN argument must be >= 0.")?),
            false => Threshold::FirstId(Id::parse(value)?),
        });
        Ok(true)
    }

    fn check(&self, needs_threshold: bool) -> Outcome {
        Err(CommandError::text(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if needs_threshold => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Removes the oldest entries, and returns how many.
    fn apply(&self, writer: &mut Writer<'_>, key: &[u8]) -> usize {
        let stream = writer.read();
        let mut count = match self.threshold {
            None => return 0,
            Some(Threshold::Length(len)) => stream.len().saturating_sub(len),
            Some(Threshold::FirstId(id)) => stream.between(id, Id::MAX).start,
        };
        if self.is_approximate {
            let limit = self.limit.unwrap_or(TRIMMED_MAX);
            count = if limit == 0 { count } else { count.min(limit) };
            count -= if count == stream.len() { 0 } else { count % NODE_ENTRIES };
        }
        if let Some(last) = count.checked_sub(1).and_then(|rank| stream.entries().at(rank)).map(id_of) {
            writer.remove_entries(Id::MIN, last);
            writer.notify("xtrim", key);
        }
        count
    }
}

/// The id argument of `XADD`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Generated,
    /// `ms-*`: the milliseconds are given, and the sequence number is generated.
    Within(u64),
    Given(Id),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<NewId, CommandError> {
        Ok(match text.strip_suffix(b"-*") {
            _ if text == b"*" => NewId::Generated,
            Some(ms) if !ms.contains(&b'-') => NewId::Within(Id::parse(ms)?.ms()),
            _ => NewId::Given(Id::parse(text)?),
        })
    }

    /// The id of the new entry, which must be above `last`.
    fn after(self, last: Id, now: u64) -> Result<Id, CommandError> {
        let exhausted = "ERR The stream has exhausted the last possible ID, unable to add more items";
        let next = last.next().ok_or(CommandError::text(exhausted))?;
        match self {
            NewId::Generated => Ok(next.max(Id::new(now, 0))),
            NewId::Within(ms) if next.ms() <= ms => Ok(next.max(Id::new(ms, 0))),
            NewId::Given(id) if last < id => Ok(id),
            _ => Err(CommandError::text(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

/// XADD key [NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] id field value...
pub(super) fn add(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let (mut trimming, mut may_create, mut id) = (Trimming::default(), true, NewId::Generated);
    while let Some(option) = args.next() {
        if is(option, "NOMKSTREAM") {
            may_create = false;
        } else if !trimming.parse(option, &mut args)? {
            id = NewId::parse(option)?;
            break;
        }
    }
    trimming.check(false)?;
    let count = args.clone().count();
    if count == 0 || count % 2 == 1 {
        return Err(CommandError::Arity("xadd".into()));
    }
    if id == NewId::Given(Id::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut writer = Writer::open(state, key)?;
    if !may_create && !writer.exists() {
        reply.null();
        return Ok(());
    }
    let id = id.after(writer.read().meta.last, writer.now())?;
    writer.append(id, args);
    writer.notify("xadd", key);
    trimming.apply(&mut writer, key);
    id.write(reply);
    Ok(())
}

/// XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count].
pub(super) fn trim(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, mut trimming) = (next(&mut args)?, Trimming::default());
    while let Some(option) = args.next() {
        if !trimming.parse(option, &mut args)? {
            return Err(CommandError::Syntax);
        }
    }
    trimming.check(true)?;
    reply.count(trimming.apply(&mut Writer::open(state, key)?, key));
    Ok(())
}

/// XLEN key.
pub(super) fn len(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(Stream::read(state, next(&mut args)?)?.map_or(0, Stream::len));
    Ok(())
}

/// XRANGE key start end [COUNT count], XREVRANGE key end start [COUNT count].
pub(super) fn range(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, from, to) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let (start, end) = if op == Op::Xrange { (from, to) } else { (to, from) };
    let (first, last, mut count) = (Id::parse_start(start)?, Id::parse_end(end)?, usize::MAX);
    while let Some(option) = args.next() {
        let value = args.next().filter(|_| is(option, "COUNT")).ok_or(CommandError::Syntax)?;
        count = integer(value)?.max(0) as usize;
    }
    match Stream::read(state, key)? {
        None => reply.array(0),
        Some(_) if count == 0 => reply.null_array(),
        Some(stream) => {
            let (all, is_reversed) = (stream.between(first, last), op == Op::Xrevrange);
            let count = count.min(all.len());
            let ranks = if is_reversed { all.end - count..all.end } else { all.start..all.start + count };
            write_entries(state, key, (ranks, is_reversed), reply);
        }
    }
    Ok(())
}

/// XDEL key id...
pub(super) fn delete(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let (mut writer, mut deleted) = (Writer::open(state, key)?, 0);
    let ids = if writer.exists() { args.map(Id::parse).collect::<Result<_, _>>()? } else { Vec::new() };
    for id in ids {
        if writer.remove_entries(id, id) == 1 {
            writer.change_meta(|meta| meta.deleted_max = meta.deleted_max.max(id));
            deleted += 1;
        }
    }
    if 0 < deleted {
        writer.notify("xdel", key);
    }
    reply.count(deleted);
    Ok(())
}

/// XSETID key id [ENTRIESADDED count] [MAXDELETEDID id].
pub(super) fn set_id(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let smaller_than = |what: &str| {
        Err(CommandError::text(format!("ERR The ID specified in XSETID is smaller than {what}")))
    };
    let (key, last) = (next(&mut args)?, Id::parse(next(&mut args)?)?);
    let (mut added, mut deleted_max) = (None, Id::MIN);
    while let Some(option) = args.next() {
        if is(option, "ENTRIESADDED") {
            added = Some(natural(next(&mut args)?, "ERR entries_added must be positive")?);
        } else if is(option, "MAXDELETEDID") {
            deleted_max = Id::parse(next(&mut args)?)?;
            if last < deleted_max {
                return smaller_than("the provided max_deleted_entry_id");
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let stream = Stream::read(state, key)?.ok_or(CommandError::NoSuchKey)?;
    if last < stream.meta.deleted_max {
        return smaller_than("current max_deleted_entry_id");
    } else if !stream.after(last, 1).is_empty() {
        return smaller_than("the target stream top item");
    } else if added.is_some_and(|added| added < stream.len()) {
        return Err(CommandError::text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let mut writer = Writer::open(state, key)?;
    writer.change_meta(|meta| {
        (meta.last, meta.added) = (last, added.map_or(meta.added, |added| added as u64));
        if deleted_max != Id::MIN {
            meta.deleted_max = deleted_max;
        }
    });
    writer.notify("xsetid", key);
    reply.ok();
    Ok(())
}
