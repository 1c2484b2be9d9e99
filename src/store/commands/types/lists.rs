//! Commands on lists. A list is a collection (see `collection`) with one tree, whose entries have no keys and
//! are found by their index, or rank.

use super::collection::args::{self, MultiPop, is, is_second, or_unlimited};
use super::collection::editor::Editor;
use super::collection::pass::{self, Marks, Span, Subject};
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::views::blob::Value;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::collection::{Reader, Tree, Type};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::blob::Reference;
use quorate_resp::events::Class;

/// The number of a list's only tree.
const ELEMENTS: usize = 0;
const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

/// Runs a list command. A blocking command does not wait here.
pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Lpush | Op::Rpush | Op::Lpushx | Op::Rpushx => push(state, op, args, reply),
        Op::Lpop | Op::Rpop => pop(state, op, args, reply),
        Op::Blpop | Op::Brpop => pop_first(state, op, args, reply),
        Op::Lmpop | Op::Blmpop => lmpop(state, op, args, reply),
        Op::Lmove | Op::Blmove | Op::Rpoplpush | Op::Brpoplpush => lmove(state, op, args, reply),
        Op::Llen => llen(state, args, reply),
        Op::Lrange => lrange(state, args, reply),
        Op::Lindex => lindex(state, args, reply),
        Op::Lpos => lpos(state, args, reply),
        Op::Lset => lset(state, args, reply),
        Op::Linsert => linsert(state, args, reply),
        Op::Lrem => lrem(state, args, reply),
        Op::Ltrim => ltrim(state, args, reply),
        _ => Err(CommandError::Syntax),
    }
}

/// The elements of the list at `key`. A missing key is an empty list.
fn elements<'s>(state: &'s State, key: &[u8]) -> Result<Tree<'s>, CommandError> {
    Ok(super::collection::read(state, key, Type::List)?.unwrap_or(Reader::empty(&state.table)).tree(ELEMENTS))
}

/// LPUSH, RPUSH, LPUSHX or RPUSHX key element...
fn push(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut list = Editor::open(state, next(&mut args)?, Type::List)?;
    let (mut len, is_right) = (list.len(), matches!(op, Op::Rpush | Op::Rpushx));
    if 0 < len || matches!(op, Op::Lpush | Op::Rpush) {
        let elements = args.inspect(|_| len += 1);
        if is_right {
            list.push_all(ELEMENTS, elements);
        } else {
            elements.for_each(|element| list.insert_at(ELEMENTS, 0, element));
        }
        list.finish(Class::List, push_event(is_right));
    }
    reply.count(len);
    Ok(())
}

fn push_event(is_right: bool) -> &'static str {
    if is_right { "rpush" } else { "lpush" }
}

fn pop_event(is_right: bool) -> &'static str {
    if is_right { "rpop" } else { "lpop" }
}

/// Removes up to `count` elements from one end, and writes them to the reply. `is_array` puts an array header
/// before them.
fn take(
    mut list: Editor<'_>,
    is_right: bool,
    count: usize,
    is_array: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    let ranks = args::end_ranks(count, list.len(), is_right);
    let mut bytes = 0;
    list.scan(Span::forward(ELEMENTS, ranks.clone()), |_, entry| {
        bytes += entry.value.len();
        true
    });
    super::collection::admit_pop(list.state, ranks.len(), false, bytes)?;
    if is_array {
        reply.array(ranks.len());
    }
    if reply.is_wanted() {
        let span = Span { tree: ELEMENTS, ranks: ranks.clone(), is_reversed: is_right };
        let key = list.key();
        write_elements(list.state, key, span, reply);
    }
    if !ranks.is_empty() {
        list.remove_range(ELEMENTS, ranks);
        list.finish(Class::List, pop_event(is_right));
    }
    Ok(())
}

fn write_elements(state: &mut State, key: &[u8], span: Span, reply: &mut Reply<'_>) {
    pass::scan(state, Subject::Key(key), span, |_, entry| {
        reply.value(entry.value);
        reply.wants_more()
    });
}

/// LPOP or RPOP key [count]
fn pop(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, count) = (next(&mut args)?, args.next());
    if args.next().is_some() {
        return Err(args::too_many(op));
    }
    let count = count.map(args::count).transpose()?;
    let list = Editor::open(state, key, Type::List)?;
    match count {
        _ if list.exists() => take(list, op == Op::Rpop, count.unwrap_or(1), count.is_some(), reply)?,
        Some(_) => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

/// BLPOP or BRPOP key... timeout
fn pop_first(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let keys = args::keys_before_timeout(args)?;
    if let Some(list) = super::collection::begin_pop(state, keys, Type::List, 2, reply)? {
        take(list, op == Op::Brpop, 1, false, reply)?;
    }
    Ok(())
}

/// LMPOP or BLMPOP [timeout] numkeys key... LEFT | RIGHT [COUNT count]
fn lmpop(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let MultiPop { keys, is_last, count } = MultiPop::parse(args, op == Op::Blmpop, ENDS)?;
    if let Some(list) = super::collection::begin_pop(state, keys, Type::List, 2, reply)? {
        take(list, is_last, count, true, reply)?;
    }
    Ok(())
}

/// LMOVE or BLMOVE source destination from to [timeout]; RPOPLPUSH or BRPOPLPUSH source destination [timeout]
fn lmove(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (source, destination) = (next(&mut args)?, next(&mut args)?);
    let (from_right, to_right) = match op {
        Op::Lmove | Op::Blmove => (is_second(next(&mut args)?, ENDS)?, is_second(next(&mut args)?, ENDS)?),
        _ => (true, false),
    };
    args.next().map_or(Ok(()), args::check_timeout)?;
    let tree = elements(state, source)?;
    let ranks = args::end_ranks(1, tree.len(), from_right);
    let Some(element) = tree.at(ranks.start).map(|entry| entry.value.to_vec()) else {
        reply.null();
        return Ok(());
    };
    state.measure(
        2 * (crate::table::work::of_bytes(element.len())
            + crate::table::work::of_references(Reference::parse(&element))),
    );
    // Pushing first checks the destination's type, and keeps the expiry of a list that is moved onto itself.
    let mut list = Editor::open(state, destination, Type::List)?;
    list.insert_at(ELEMENTS, if to_right { list.len() } else { 0 }, &element);
    list.finish(Class::List, push_event(to_right));
    let shift = usize::from(source == destination && !to_right);
    let mut list = Editor::open(state, source, Type::List)?;
    list.remove_range(ELEMENTS, ranks.start + shift..ranks.end + shift);
    list.finish(Class::List, pop_event(from_right));
    reply.value(&element);
    Ok(())
}

/// LLEN key
fn llen(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(elements(state, next(&mut args)?)?.len());
    Ok(())
}

/// LRANGE key start stop
fn lrange(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, indices) = (next(&mut args)?, (integer(next(&mut args)?)?, integer(next(&mut args)?)?));
    let ranks = args::ranks(indices, elements(state, key)?.len());
    reply.looked_at(ranks.len());
    reply.array(ranks.len());
    write_elements(state, key, Span::forward(ELEMENTS, ranks), reply);
    Ok(())
}

/// LINDEX key index
fn lindex(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let tree = elements(state, next(&mut args)?)?;
    let rank = if tree.len() == 0 { None } else { args::rank(integer(next(&mut args)?)?, tree.len()) };
    reply.value_or_null(rank.and_then(|rank| tree.at(rank)).map(|entry| entry.value));
    Ok(())
}

/// A search for the elements that equal `element`.
struct Search<'a> {
    element: &'a [u8],
    is_from_right: bool,
    /// The number of matches to skip. `count` is the most to return after them.
    skipped: usize,
    count: usize,
    /// The most elements to compare.
    compared_max: usize,
}

impl<'a> Search<'a> {
    fn new(element: &'a [u8], is_from_right: bool, count: usize) -> Search<'a> {
        Search { element, is_from_right, skipped: 0, count, compared_max: usize::MAX }
    }

    /// The rank of the element that is compared in this step.
    fn rank(&self, step: usize, len: usize) -> usize {
        if self.is_from_right { len - 1 - step } else { step }
    }

    /// Returns the steps at which the search found a match, and the length of the list. A step is the
    /// distance from the end at which the search starts.
    fn run(
        &self,
        state: &mut State,
        key: &[u8],
        reply: &mut Reply<'_>,
    ) -> Result<(Marks, usize), CommandError> {
        let (len, level) = (elements(state, key)?.len(), state.level);
        let (mut found, mut matches, mut compared, mut bytes_read) = (Marks::default(), 0, 0, 0);
        let span = Span { tree: ELEMENTS, ranks: 0..len, is_reversed: self.is_from_right };
        pass::scan(state, Subject::Key(key), span, |list, entry| {
            let is_match = match Value::of(entry.value, level) {
                Value::Inline(bytes) => {
                    bytes_read += if bytes.len() == self.element.len() { bytes.len() } else { 0 };
                    bytes == self.element
                }
                large => {
                    bytes_read += entry.value.len() + self.element.len();
                    large.equals(list.table(), self.element)
                }
            };
            matches += usize::from(is_match);
            if is_match && self.skipped < matches {
                found.push(compared);
            }
            compared += 1;
            found.len() < self.count && compared < self.compared_max
        });
        reply.looked_at(compared);
        state.measure(work::VISIT * compared as u64 + crate::table::work::of_bytes(bytes_read));
        Ok((found, len))
    }
}

/// LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
fn lpos(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    const RANK_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                             or use negative to start from the end of the list";
    let (key, mut search) = (next(&mut args)?, Search::new(next(&mut args)?, false, 1));
    let mut has_count = false;
    while let Some(option) = args.next() {
        let value = next(&mut args)?;
        if is(option, "RANK") {
            let rank = args::signed(value)?;
            let skipped = rank.unsigned_abs().checked_sub(1).ok_or(CommandError::text(RANK_ZERO))?;
            (search.is_from_right, search.skipped) = (rank < 0, skipped as usize);
        } else if is(option, "COUNT") {
            search.count = or_unlimited(args::at_least(value, 0, "ERR COUNT can't be negative")?);
            has_count = true;
        } else if is(option, "MAXLEN") {
            search.compared_max = or_unlimited(args::at_least(value, 0, "ERR MAXLEN can't be negative")?);
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let (found, len) = search.run(state, key, reply)?;
    if has_count {
        reply.array(found.len());
    } else if found.len() == 0 {
        reply.null();
    }
    reply.each(found.iter(), |reply, step| reply.count(search.rank(step, len)));
    Ok(())
}

/// LSET key index element
fn lset(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut list = Editor::open(state, next(&mut args)?, Type::List)?;
    if !list.exists() {
        return Err(CommandError::NoSuchKey);
    }
    let rank = args::rank(integer(next(&mut args)?)?, list.len());
    list.set_at(ELEMENTS, rank.ok_or(CommandError::text("ERR index out of range"))?, next(&mut args)?);
    list.finish(Class::List, "lset");
    reply.ok();
    Ok(())
}

/// LINSERT key BEFORE | AFTER pivot element
fn linsert(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, is_after) = (next(&mut args)?, is_second(next(&mut args)?, ["BEFORE", "AFTER"])?);
    let (pivot, element) = (next(&mut args)?, next(&mut args)?);
    let (found, len) = Search::new(pivot, false, 1).run(state, key, reply)?;
    let Some(rank) = found.iter().next() else {
        reply.integer(if len == 0 { 0 } else { -1 });
        return Ok(());
    };
    let mut list = Editor::open(state, key, Type::List)?;
    list.insert_at(ELEMENTS, rank + usize::from(is_after), element);
    list.finish(Class::List, "linsert");
    reply.count(len + 1);
    Ok(())
}

/// LREM key count element
fn lrem(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, count) = (next(&mut args)?, args::signed(next(&mut args)?)?);
    let search = Search::new(next(&mut args)?, count < 0, or_unlimited(count.unsigned_abs() as usize));
    let (found, len) = search.run(state, key, reply)?;
    reply.count(found.len());
    if 0 < found.len() {
        let mut steps = found.iter();
        let from_right =
            std::iter::from_fn(|| if search.is_from_right { steps.next() } else { steps.next_back() });
        let mut ranks = from_right.map(|step| search.rank(step, len)).peekable();
        let mut list = Editor::open(state, key, Type::List)?;
        while let Some(last) = ranks.next() {
            let mut first = last;
            while let Some(rank) = ranks.next_if(|rank| rank + 1 == first) {
                first = rank;
            }
            list.remove_range(ELEMENTS, first..last + 1);
        }
        list.finish(Class::List, "lrem");
    }
    Ok(())
}

/// LTRIM key start stop
fn ltrim(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, indices) = (next(&mut args)?, (integer(next(&mut args)?)?, integer(next(&mut args)?)?));
    let mut list = Editor::open(state, key, Type::List)?;
    if list.exists() {
        let kept = args::ranks(indices, list.len());
        if kept.is_empty() {
            list.clear();
        } else {
            list.remove_range(ELEMENTS, kept.end..usize::MAX);
            list.remove_range(ELEMENTS, 0..kept.start);
        }
        list.finish(Class::List, "ltrim");
    }
    reply.ok();
    Ok(())
}
