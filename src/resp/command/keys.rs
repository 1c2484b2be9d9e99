//! Finds which arguments of a command are keys. Routing, the check that a group owns the keys, and
//! `COMMAND GETKEYS` all use [`Op::keys`].

use super::Keys;
use crate::Op;

/// Where a command has its keys. The command's name is at position 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyLayout {
    /// The command has no keys, and runs in group 1.
    None,
    /// The command has no keys, and runs in every group.
    Every,
    Fixed(Keys),
    /// The argument `at` says how many keys follow it. A destination is one more key, at position 1.
    Counted {
        at: u8,
        has_destination: bool,
    },
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The first argument, and the one after the last `STORE` or `STOREDIST` among the options, which begin
    /// at position `from`.
    StoreOption {
        from: u8,
    },
}

const fn fixed(first: i8, last: i8, step: i8) -> KeyLayout {
    KeyLayout::Fixed(Keys { first, last, step })
}

pub const NONE: KeyLayout = KeyLayout::None;
pub const EVERY: KeyLayout = KeyLayout::Every;
pub const ONE: KeyLayout = fixed(1, 1, 1);
pub(crate) const TWO: KeyLayout = fixed(1, 2, 1);
pub(crate) const SECOND: KeyLayout = fixed(2, 2, 1);
pub(crate) const ALL: KeyLayout = fixed(1, -1, 1);
pub(crate) const ALL_BUT_FIRST: KeyLayout = fixed(2, -1, 1);
pub(crate) const ALL_BUT_LAST: KeyLayout = fixed(1, -2, 1);
pub(crate) const PAIRS: KeyLayout = fixed(1, -1, 2);
pub(crate) const TRIPLES: KeyLayout = fixed(1, -1, 3);
pub(crate) const COUNTED: KeyLayout = KeyLayout::Counted { at: 1, has_destination: false };
pub(crate) const COUNTED_SECOND: KeyLayout = KeyLayout::Counted { at: 2, has_destination: false };
/// A destination key, followed by counted source keys, as in `ZUNIONSTORE`.
pub const STORED: KeyLayout = KeyLayout::Counted { at: 2, has_destination: true };
pub(crate) const STREAMS: KeyLayout = KeyLayout::Streams;
pub(crate) const STORE_FROM_2: KeyLayout = KeyLayout::StoreOption { from: 2 };
pub(crate) const STORE_FROM_5: KeyLayout = KeyLayout::StoreOption { from: 5 };
pub(crate) const STORE_FROM_6: KeyLayout = KeyLayout::StoreOption { from: 6 };

impl KeyLayout {
    /// The positions that do not depend on the arguments, as `COMMAND` shows them.
    pub const fn fixed(self) -> Keys {
        match self {
            KeyLayout::Fixed(keys) => keys,
            KeyLayout::Counted { has_destination: true, .. } | KeyLayout::StoreOption { .. } => {
                Keys { first: 1, last: 1, step: 1 }
            }
            _ => Keys { first: 0, last: 0, step: 0 },
        }
    }
}

impl Op {
    /// The keys among `args`, which follow the name. With an invalid count of keys, or without `STREAMS`, those keys are left out: the
    /// command then fails before it uses any.
    pub fn keys<'a, I>(self, args: I) -> impl Iterator<Item = &'a [u8]> + use<'a, I>
    where
        I: Iterator<Item = &'a [u8]> + Clone,
    {
        let (leading, skipped, span, step) = self.key_span(args.clone());
        args.clone().take(leading).chain(args.skip(skipped).take(span).step_by(step))
    }

    /// The index among the command's keys of the one that gets its result, if it has one.
    pub fn destination_index(self) -> usize {
        let is_second = matches!(self, Op::Rename | Op::Renamenx | Op::Copy)
            || matches!(self.key_layout(), KeyLayout::StoreOption { .. });
        usize::from(is_second)
    }

    /// The `BY` and `GET` patterns through which a `SORT` reads keys that it does not name, each up to its `*`.
    /// All those keys begin with one of these prefixes.
    pub fn pattern_prefixes<'a>(
        self,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let count = if matches!(self, Op::Sort | Op::SortRo) { usize::MAX } else { 0 };
        let patterns =
            operands(args.take(count), 1).filter(|(option, ..)| is(option, "BY") || is(option, "GET"));
        patterns.filter_map(|(.., pattern)| Some(&pattern[..pattern.iter().position(|byte| *byte == b'*')?]))
    }

    /// Returns the number of leading keys, the number of arguments before the other keys, the
    /// number of arguments that those keys span, and the step between them.
    #[inline(always)]
    pub(crate) fn key_span<'a>(
        self,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> (usize, usize, usize, usize) {
        let layout = self.key_layout();
        let (skipped, span) = match layout {
            KeyLayout::None | KeyLayout::Every => (0, 0),
            KeyLayout::Fixed(Keys { first, last: -1, .. }) => (first as usize - 1, usize::MAX),
            KeyLayout::Fixed(Keys { first, last: ..-1, .. }) => {
                (first as usize - 1, args.clone().count().saturating_sub(first as usize))
            }
            KeyLayout::Fixed(Keys { first, last, .. }) => (first as usize - 1, (last - first + 1) as usize),
            KeyLayout::Counted { at, .. } => {
                let mut rest = args.clone().skip(usize::from(at) - 1);
                let count = rest.next().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
                (usize::from(at), count.filter(|count| *count <= rest.count()).unwrap_or(0))
            }
            KeyLayout::Streams => streams(args.clone()),
            KeyLayout::StoreOption { from } => return store_option(args, from),
        };
        (usize::from(layout == STORED), skipped, span, layout.fixed().step.max(1) as usize)
    }
}

fn is(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

/// The options of `SORT` or `GEORADIUS` that take a key or a pattern, each with the index of that operand and
/// the operand. The first `skipped` arguments are no options.
fn operands<'a>(
    args: impl Iterator<Item = &'a [u8]>,
    skipped: usize,
) -> impl Iterator<Item = (&'a [u8], usize, &'a [u8])> {
    let mut args = args.enumerate().skip(skipped);
    std::iter::from_fn(move || {
        let (_, option) =
            args.find(|(_, arg)| ["BY", "GET", "STORE", "STOREDIST"].iter().any(|name| is(arg, name)))?;
        args.next().map(|(index, operand)| (option, index, operand))
    })
}

/// `Op::key_span` for `KeyLayout::StoreOption`.
#[inline(never)]
fn store_option<'a>(args: impl Iterator<Item = &'a [u8]>, from: u8) -> (usize, usize, usize, usize) {
    let stores = operands(args, usize::from(from) - 1);
    let last = stores.filter(|(option, ..)| is(option, "STORE") || is(option, "STOREDIST")).last();
    last.map_or((1, 0, 0, 1), |(_, index, _)| (1, index, 1, 1))
}

/// How many arguments precede the keys, and how many keys there are. A group or a consumer may itself be named `STREAMS`.
fn streams<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> (usize, usize) {
    let mut skipped = 0;
    while let Some(option) = args.next() {
        let is = |name: &str| is(option, name);
        if is("STREAMS") {
            return (skipped + 1, args.count() / 2);
        }
        let values = if is("GROUP") { 2 } else { usize::from(is("COUNT") || is("BLOCK")) };
        skipped += 1 + args.by_ref().take(values).count();
    }
    (0, 0)
}

#[cfg(test)]
mod tests {
    use crate::command::Kind;
    use crate::table::find;

    #[test]
    fn keys_are_found_wherever_the_arguments_put_them() {
        for (line, expected) in [
            ("MSET a 1 b 2", "a b"),
            ("JSON.MSET a $ 1 b $ 2", "a b"),
            ("BLPOP a b 0", "a b"),
            ("LMOVE a b LEFT RIGHT", "a b"),
            ("XGROUP CREATE a g $", "a"),
            ("XGROUP HELP", ""),
            ("LMPOP 2 a b LEFT", "a b"),
            ("BLMPOP 0 1 a LEFT", "a"),
            ("ZUNIONSTORE a 2 b c WEIGHTS 1 2", "a b c"),
            ("EVAL script 1 a argument", "a"),
            ("EVAL script 0 argument", ""),
            ("EVAL script 3 a b", ""),
            ("EVAL script -1 a", ""),
            ("XREAD COUNT 1 STREAMS a b 0 0", "a b"),
            ("XREADGROUP GROUP streams streams NOACK streams a >", "a"),
            ("BITOP AND a b c", "a b c"),
            ("SORT store", "store"),
            ("SORT a GET store BY store", "a"),
            ("SORT a STORE b LIMIT 0 1 store store", "a store"),
            ("GEORADIUS a 1 2 3 km STORE b STOREDIST c", "a c"),
            ("GEORADIUSBYMEMBER a store 3 km ASC", "a"),
            ("PUBLISH channel message", ""),
        ] {
            let mut argv = line.split(' ').map(str::as_bytes);
            let Kind::Data(op) = find(argv.next().unwrap()).unwrap().kind else { panic!("{line}") };
            assert_eq!(op.keys(argv).collect::<Vec<_>>().join(&b' '), expected.as_bytes(), "{line}");
        }
    }
}
