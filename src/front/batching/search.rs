//! The front end's part in search. An index lives in the class that its name belongs to, as if the name were a key.

use quorate_catalog::Router;
use quorate_resp::Op;
use quorate_resp::coordination::search::has_hash_tag;

pub(crate) const CROSS_INDEX: &str = "CROSSSLOT An index and all keys that it covers must belong to one class; begin its name and each \
    PREFIX with the prefix of that class. Give them all one {hash tag} if the name has one, or with more than 256 partitions";
/// `RETURN` and the filter usually keep a reply far below what `LIMIT` allows, so more than this is not reserved.
const RESERVED_BYTES_MAX: u64 = 4 << 20;
const ROW_BYTES: u64 = 256;

fn count(text: Option<&[u8]>) -> Option<usize> {
    std::str::from_utf8(text?).ok()?.parse().ok()
}

/// Whether all keys that an `FT.CREATE` covers belong to the same group as the index's name or, with
/// `may_span`, to the same class. `args` follow the command's name.
pub(crate) fn is_reachable<'a>(
    router: &Router,
    may_span: bool,
    mut args: impl Iterator<Item = &'a [u8]>,
) -> bool {
    let (group, mut prefixes) = (router.group_of(args.next().unwrap_or_default()), Vec::new());
    while let Some(option) = args.next() {
        match &option.to_ascii_uppercase()[..] {
            b"SCHEMA" => break,
            b"ON" | b"LANGUAGE" | b"SCORE" => _ = args.next(),
            list @ (b"PREFIX" | b"STOPWORDS") => {
                let len = count(args.next()).unwrap_or(0);
                prefixes.extend(args.by_ref().take(len).filter(|_| list == b"PREFIX"));
            }
            _ => {}
        }
    }
    if prefixes.is_empty() {
        prefixes.push(b"");
    }
    prefixes.into_iter().all(|prefix| {
        let mut classes = router.catalog().classes.iter().map(|class| class.prefix.as_bytes());
        let class = router.class_of(prefix);
        class.ids().contains(&group.0)
            && (may_span || class.partitions == 1 || has_hash_tag(prefix) && router.group_of(prefix) == group)
            && !classes.any(|other| prefix.len() < other.len() && other.starts_with(prefix))
    })
}

/// An estimate of the reply's bytes, given the largest record and the size of all records.
pub(crate) fn reply_bytes<'a>(op: Op, args: impl Iterator<Item = &'a [u8]>, record: u64, memory: u64) -> u64 {
    let rows = match op {
        Op::FtSearch => {
            let mut limit = args.skip(2).skip_while(|arg| !arg.eq_ignore_ascii_case(b"LIMIT"));
            count(limit.nth(2)).unwrap_or(10) as u64
        }
        Op::FtAggregate | Op::FtHybrid | Op::FtCursor | Op::FtProfile => 100,
        Op::FtInfo | Op::FtList | Op::FtAliaslist | Op::FtExplain => 4,
        _ => 0,
    };
    ROW_BYTES + rows.saturating_mul(record + ROW_BYTES).min(4 * memory).min(RESERVED_BYTES_MAX)
}
