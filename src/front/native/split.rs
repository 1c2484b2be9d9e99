//! Finds where each of several RESP replies ends, and shortens replies that do not fit a frame.

use quorate_core::base::Arrange;
use quorate_resp::read;

/// The end of each reply in `replies`; `None` unless there is exactly one for each command of `batch`.
pub fn reply_ends(batch: &[u8], replies: &[u8]) -> Option<Vec<u32>> {
    ends(replies, quorate_resp::batch::Frames::new(batch).count())
}

/// The end offsets of `count` consecutive replies. `None` unless they fill `bytes` exactly.
pub fn ends(bytes: &[u8], count: usize) -> Option<Vec<u32>> {
    // A reply has at least three bytes, so the input bounds the allocation.
    let mut ends = Vec::with_capacity(count.min(bytes.len() / 3 + 1));
    let mut rest = bytes;
    while !rest.is_empty() {
        read::reply(&mut rest)?;
        ends.push(u32::try_from(bytes.len() - rest.len()).ok()?);
    }
    (ends.len() == count).then_some(ends)
}

/// Replaces the longest replies with errors until all fit `bytes_max`, for a node that is not a member: it gets them in one frame.
#[cold]
pub fn shorten_replies(bytes: &[u8], bytes_max: usize) -> Vec<u8> {
    shorten_replies_to(&[], bytes, bytes_max)
}

/// Like `shorten_replies`, for the replies to `batch`. Those of its reads are replaced first, because the
/// reply to a write cannot be requested again.
#[cold]
pub fn shorten_replies_to(batch: &[u8], bytes: &[u8], bytes_max: usize) -> Vec<u8> {
    let reads = Vec::from_iter(quorate_resp::batch::Reader::new(batch).map(|command| command.op.is_read()));
    let error = format!(
        "-ERR the command ran, but this node is not a member of its group and gets at most {bytes_max} bytes of replies at once; \
         ask for less, or use a member\r\n"
    );
    let mut rest = bytes;
    let mut replies: Vec<_> = std::iter::from_fn(|| read::reply(&mut rest)).collect();
    let (mut longest, mut total): (Vec<_>, _) = ((0..replies.len()).collect(), bytes.len());
    longest.retain(|index| error.len() < replies[*index].len());
    longest.arrange_by_key(|index| (reads.get(*index) == Some(&true), replies[*index].len()));
    while let Some(index) = longest.pop().filter(|_| bytes_max < total) {
        total -= std::mem::replace(&mut replies[index], error.as_bytes()).len() - error.len();
    }
    replies.concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_longest_replies_give_way_to_errors() {
        let bulk = |len| format!("${len}\r\n{}\r\n", "v".repeat(len));
        let replies = [bulk(400), bulk(900), "+OK\r\n".into()].concat();
        let shortened = String::from_utf8(shorten_replies(replies.as_bytes(), 1000)).unwrap();
        assert!(
            shortened.starts_with(&(bulk(400) + "-ERR the command ran"))
                && shortened.ends_with("\r\n+OK\r\n")
        );
        assert!(shortened.len() <= 1000 && ends(shortened.as_bytes(), 3).is_some());
        let mut batch = Vec::new();
        for op in [quorate_resp::Op::Get, quorate_resp::Op::Lpop] {
            quorate_resp::batch::write(&mut batch, op, 0, [&b"k"[..]].into_iter());
        }
        let shortened = shorten_replies_to(&batch, replies.as_bytes(), 1200);
        assert!(shortened.starts_with(b"-ERR") && shortened.ends_with((bulk(900) + "+OK\r\n").as_bytes()));
    }

    #[test]
    fn replies_of_each_kind_end_where_the_next_begins() {
        let replies =
            ["+OK\r\n", ":7\r\n", "$-1\r\n", "$4\r\na\r\nb\r\n", "*2\r\n$1\r\na\r\n*1\r\n:1\r\n", "*-1\r\n"];
        let more = ["%1\r\n+a\r\n:1\r\n", "_\r\n", "#t\r\n", ",1.5\r\n", "-ERR no\r\n", "*0\r\n"];
        let all = [replies, more].concat();
        let mut at = 0;
        let should: Vec<u32> = all
            .iter()
            .map(|reply| {
                at += reply.len() as u32;
                at
            })
            .collect();
        assert_eq!(ends(all.concat().as_bytes(), all.len()), Some(should));
        assert_eq!(ends(all.concat().as_bytes(), all.len() - 1), None, "one was not asked for");
        assert_eq!(ends(b"", 0), Some(vec![]));
    }

    #[test]
    fn what_is_cut_or_no_reply_has_no_ends() {
        for bytes in
            ["+OK", "$4\r\nab\r\n", "*2\r\n:1\r\n", "?\r\n", "*9223372036854775807\r\n", "$x\r\n", "\r\n"]
        {
            assert_eq!(ends(bytes.as_bytes(), 1), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes in prop::collection::vec(prop::sample::select(b"*$+:%-1290\r\n".to_vec()), 0..60)) {
            for count in 0..4 {
                if let Some(ends) = ends(&bytes, count) {
                    prop_assert_eq!(ends.last().map_or(0, |end| *end as usize), bytes.len());
                }
            }
        }
    }
}
