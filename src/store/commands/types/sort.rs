//! `SORT` and `SORT_RO`. They sort a copy of the elements in memory, which the work limit of a command bounds.
//!
//! A `BY` or `GET` *pattern* forms the name of another key from each element. Access rules and locks cover all
//! keys that it can form (`Op::pattern_prefixes`). That a key belongs to this group is checked here.

use super::collection::args::is;
use super::collection::editor::Editor;
use super::collection::pass::{self, Span, Subject};
use super::collection::sort_ranks;
use super::sets::result::Members;
use super::sorted_sets::{SCORES, score};
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::builder::Builder;
use crate::commands::state::{Mode, State, as_string, quota};
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Hash;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::collection::Type;
use crate::table::hidden::is_hidden;
use crate::table::record::{Record, View};
use crate::table::work::LOOKUP;
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_resp::batch::Args;
use quorate_resp::blob::is_reference;
use quorate_resp::events::Class;
use quorate_resp::{Op, database};
use std::ops::Range;

/// A copy of an element or a value takes this much memory in addition to its bytes. That is also an upper bound
/// of what a list accounts for it.
const COPY_BYTES: u64 = 40;
const RESERVED_MAX: usize = 1 << 16;
const CURE: &str = "sort fewer elements, or keep them in a sorted set";

#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`
    Element,
    /// A pattern without `*`.
    Nothing,
    /// `prefix*suffix` or `prefix*suffix->field`
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        let Some(star) = memchr::memchr(b'*', text) else {
            return if text == b"#" { Pattern::Element } else { Pattern::Nothing };
        };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Pattern::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Pattern::Key { prefix, suffix: rest, field: None },
        }
    }

    /// The work of following the pattern for each of `elements`.
    fn work<'e>(self, elements: impl Iterator<Item = &'e [u8]>) -> u64 {
        let Pattern::Key { prefix, suffix, field } = self else { return 0 };
        let own = prefix.len() + suffix.len() + field.map_or(0, <[u8]>::len);
        elements.map(|element| LOOKUP + (own + element.len()) as u64 / 4).sum()
    }
}

/// Follows patterns.
struct Finder {
    database: u8,
    /// The last key that was formed.
    key: Vec<u8>,
}

impl Finder {
    fn find<'s>(
        &mut self,
        state: &'s State,
        pattern: Pattern<'_>,
        element: &'s [u8],
    ) -> Result<Option<Value<'s>>, CommandError> {
        let Pattern::Key { prefix, suffix, field } = pattern else {
            return Ok(matches!(pattern, Pattern::Element).then_some(Value::Inline(element)));
        };
        self.key.clear();
        [prefix, element, suffix].iter().for_each(|part| self.key.extend_from_slice(part));
        // No client can have written a key with a reserved name.
        if is_hidden(&self.key) || database::split(&self.key).1 != 0 {
            return Ok(None);
        }
        if !state.owns(&self.key) {
            return Err(CommandError::limit(format!(
                "CROSSSLOT a pattern of SORT forms the key '{}' of another group; give the pattern and the command's keys the \
                 same prefix and {{hash tag}}",
                self.key[..self.key.len().min(128)].escape_ascii()
            )));
        }
        let stored = state.look(&database::stored(&self.key, self.database)).and_then(|record| match field {
            Some(field) => Hash::of(&state.table, record, state.now)?.get(field),
            None => as_string(record).ok(),
        });
        Ok(stored.map(|stored| Value::of(stored, state.level)))
    }
}

/// Copies a value to `copies`.
fn copy(state: &State, copies: &mut Members, value: Value<'_>, weight: f64) -> Outcome {
    work::charge_command(state, COPY_BYTES + value.len() as u64, CURE)?;
    copies.push(&value.bytes(&state.table), weight);
    Ok(())
}

#[derive(Default)]
struct Options<'a> {
    by: Option<Pattern<'a>>,
    gets: Vec<Pattern<'a>>,
    /// The ranks that `LIMIT` selects.
    ranks: Range<usize>,
    /// Set by a `BY` pattern without `*`.
    keeps_order: bool,
    is_descending: bool,
    is_alpha: bool,
}

impl<'a> Options<'a> {
    fn parse(op: Op, mut args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let mut options = Options { ranks: 0..usize::MAX, ..Options::default() };
        while let Some(option) = args.next() {
            match () {
                _ if is(option, "ASC") || is(option, "DESC") => options.is_descending = is(option, "DESC"),
                _ if is(option, "ALPHA") => options.is_alpha = true,
                _ if is(option, "LIMIT") => {
                    let texts = (next(&mut args)?, next(&mut args)?);
                    let (start, count) = (integer(texts.0)?.max(0) as usize, integer(texts.1)?);
                    options.ranks = start..usize::try_from(count).map_or(usize::MAX, |count| start + count);
                }
                _ if is(option, "BY") => match Pattern::parse(next(&mut args)?) {
                    pattern @ Pattern::Key { .. } => options.by = Some(pattern),
                    _ => options.keeps_order = true,
                },
                _ if is(option, "GET") => options.gets.push(Pattern::parse(next(&mut args)?)),
                _ if is(option, "STORE") && op == Op::Sort => _ = next(&mut args)?,
                _ => return Err(CommandError::Syntax),
            }
        }
        if options.gets.is_empty() {
            options.gets.push(Pattern::Element);
        }
        Ok(options)
    }

    /// Copies the elements of the collection at `key`. If they keep their order, only those within the `LIMIT`.
    fn gather(&self, state: &mut State, key: &[u8], kind: Type) -> Result<Members, CommandError> {
        let len = Subject::Key(key).read(&state.table).len();
        let mut span = Span::forward(if kind == Type::SortedSet { SCORES } else { 0 }, 0..len);
        if self.keeps_order {
            let (start, end) = (self.ranks.start.min(len), self.ranks.end.min(len));
            span.is_reversed = self.is_descending;
            span.ranks = if span.is_reversed { len - end..len - start } else { start..end };
        }
        let (mut elements, mut bytes, level) =
            (Members::with_capacity(span.ranks.len().min(RESERVED_MAX)), 0, state.level);
        pass::scan(state, Subject::Key(key), span, |reader, entry| {
            let element = if kind == Type::List {
                Value::of(entry.value, level)
            } else {
                Value::Inline(entry.key.name)
            };
            bytes += COPY_BYTES + element.len() as u64;
            if bytes <= work::MEASURED_MAX {
                elements.push(&element.bytes(reader.table()), 0.0);
            }
            bytes <= work::MEASURED_MAX
        });
        work::charge_command(state, bytes, CURE).map(|()| elements)
    }

    /// The indexes of the elements within the `LIMIT`, in their order.
    fn sort(
        &self,
        state: &mut State,
        finder: &mut Finder,
        elements: &Members,
    ) -> Result<Vec<usize>, CommandError> {
        let by = self.by.unwrap_or(Pattern::Element);
        work::charge_command(state, by.work(elements.iter().map(|it| it.0)), CURE)?;
        // Each index comes with an integer that decides most comparisons. `texts` has the values of `BY` for
        // `ALPHA`, each with the score 1, or 0 if it is missing.
        let (mut order, mut texts) = (Vec::with_capacity(elements.len()), Members::default());
        let has_texts = self.is_alpha && self.by.is_some();
        for (index, (element, _)) in elements.iter().enumerate() {
            let found = finder.find(state, by, element)?;
            let first = if has_texts {
                copy(state, &mut texts, found.unwrap_or(Value::Inline(b"")), f64::from(found.is_some()))?;
                first_bytes(texts.get(index).0)
            } else if self.is_alpha {
                first_bytes(element)
            } else {
                score::order(found.map_or(Ok(0.0), |value| parse_weight(state, value))?)
            };
            order.push((first, index));
            state.table.relieve_scan();
        }
        let text = |index: usize| if has_texts { texts.get(index) } else { elements.get(index) };
        sort_ranks(&mut order, self.ranks.clone(), |a, b| {
            let ordering = a.0.cmp(&b.0).then_with(|| {
                let (a, b) = (text(a.1), text(b.1));
                a.1.total_cmp(&b.1).then(a.0.cmp(b.0))
            });
            if self.is_descending { ordering.reverse() } else { ordering }.then(a.1.cmp(&b.1))
        });
        Ok(order.into_iter().map(|(_, index)| index).collect())
    }
}

/// An integer that is less for a text that sorts earlier, unless their first 8 bytes are equal.
fn first_bytes(text: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| text.get(at).copied().unwrap_or(0)))
}

fn parse_weight(state: &State, value: Value<'_>) -> Result<f64, CommandError> {
    work::charge_command(state, value.len() as u64, CURE)?;
    score::parse(&value.bytes(&state.table))
        .map_err(|_| CommandError::text("ERR One or more scores can't be converted into double"))
}

/// SORT key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA] [STORE destination]
pub(crate) fn run(
    state: &mut State,
    (op, database): (Op, u8),
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let destination = op.keys(args.clone()).nth(1);
    if matches!(state.entry.mode, Mode::Script(_)) && op.pattern_prefixes(args.clone()).next().is_some() {
        return Err(CommandError::limit(
            "CROSSSLOT a script whose KEYS span partitions cannot SORT with a pattern; give all its keys the same {hash tag}",
        ));
    }
    let key = next(&mut args)?;
    let mut options = Options::parse(op, args)?;
    let kind = match state.look(key).map(Record::view) {
        None => None,
        Some(View::Collection(it)) if matches!(it.kind(), Type::List | Type::Set | Type::SortedSet) => {
            Some(it.kind())
        }
        Some(_) => return Err(CommandError::WrongType),
    };
    // A set has no order to keep, and Redis then stores it in that of its names.
    if options.keeps_order && kind == Some(Type::Set) && destination.is_some() {
        (options.keeps_order, options.is_alpha, options.by) = (false, true, None);
    }
    let elements = kind.map_or(Ok(Members::default()), |kind| options.gather(state, key, kind))?;
    let mut finder = Finder { database, key: Vec::new() };
    let order = match options.keeps_order {
        true => Vec::from_iter(0..elements.len()),
        false => options.sort(state, &mut finder, &elements)?,
    };
    let chosen = order.iter().map(|index| elements.get(*index).0);
    options.gets.iter().try_for_each(|get| work::charge_command(state, get.work(chosen.clone()), CURE))?;
    let (len, mut results) = (order.len() * options.gets.len(), Members::default());
    if destination.is_none() {
        reply.array(len);
    }
    for (element, get) in chosen.flat_map(|element| options.gets.iter().map(move |get| (element, *get))) {
        match (destination, finder.find(state, get, element)?) {
            (Some(_), found) => copy(state, &mut results, found.unwrap_or(Value::Inline(b"")), 0.0)?,
            (None, _) if !reply.wants_more() => break,
            (None, Some(Value::Inline(bytes))) => reply.bulk(bytes),
            (None, Some(Value::Large(reference))) => reply.large(reference.whole()),
            (None, None) => reply.null(),
        }
        state.table.relieve_scan();
    }
    destination.map_or(Ok(()), |key| store(state, key, &results).map(|()| reply.count(len)))
}

/// Replaces `key` with a list of these elements, or deletes it if there are none.
fn store(state: &mut State, key: &[u8], elements: &Members) -> Outcome {
    if elements.len() == 0 {
        state.remove_and_notify(key);
        return Ok(());
    }
    let needs_chunks = |element: &[u8]| BULK_BYTES_MAX < element.len() || is_reference(element);
    if elements.iter().any(|(element, _)| needs_chunks(element)) {
        quota::admit_large_element(state)?;
    }
    let bytes: u64 = elements.iter().map(|(element, _)| COPY_BYTES + element.len() as u64).sum();
    state.admit_growth(bytes.saturating_sub(state.peek(key).map_or(0, Record::size)))?;
    let mut list = Editor::replacing(state, key, Type::List);
    let mut rest = elements.iter().map(|(element, _)| element).peekable();
    while rest.peek().is_some() {
        list.push_all(0, std::iter::from_fn(|| rest.next_if(|element| !needs_chunks(element))));
        if let Some(element) = rest.next() {
            let mut large = Builder::default();
            large.push(list.state, element);
            let reference = large.finish(list.state);
            list.push_all(0, std::iter::once(&reference[..]));
        }
    }
    list.finish(Class::List, "sortstore");
    Ok(())
}
