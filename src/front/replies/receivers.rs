//! [`Receivers`]: the numbers of subscribers that a front end puts into the replies of `PUBLISH` and `SPUBLISH`.
//!
//! The store always replies 0, because the count differs between nodes. So no count enters the log, the saved
//! reply of a `ONCE` command, or the replies that replicas compare and keep.

use quorate_resp::read;

const ZERO: &[u8] = b":0\r\n";

/// The count for a single command, or the counts for a transaction.
#[derive(Debug)]
pub(crate) enum Receivers {
    Command(usize),
    /// For each command of a transaction that publishes, in ascending order: its position and its count.
    Steps(Vec<(usize, usize)>),
}

impl Receivers {
    /// Returns the store's reply with the counts inserted. `None` if the reply needs no change, like that of
    /// a transaction which has not run.
    pub fn insert(&self, reply: &[u8]) -> Option<Vec<u8>> {
        let integer = |count: usize| format!(":{count}\r\n").into_bytes();
        let counts = match self {
            Receivers::Command(count) => return (reply == ZERO).then(|| integer(*count)),
            Receivers::Steps(counts) => counts,
        };
        let (mut rest, mut counts) = (reply, counts.iter().peekable());
        let steps = read::item(&mut rest)?.children;
        let mut out = reply[..reply.len() - rest.len()].to_vec();
        for position in 0..steps {
            let step = read::reply(&mut rest)?;
            match counts.next_if(|(at, _)| *at == position) {
                Some((_, count)) if step == ZERO => out.extend(integer(*count)),
                _ => out.extend_from_slice(step),
            }
        }
        (0 < steps).then_some(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_replies_of_messages_that_were_published_change() {
        let (steps, reply) =
            (Receivers::Steps(vec![(1, 12), (3, 7)]), b"*4\r\n*1\r\n:0\r\n:0\r\n:0\r\n-ERR\r\n");
        assert_eq!(steps.insert(reply).unwrap(), b"*4\r\n*1\r\n:0\r\n:12\r\n:0\r\n-ERR\r\n");
        for reply in [&b"*-1\r\n"[..], b"_\r\n", b"-EXECABORT\r\n"] {
            assert_eq!((steps.insert(reply), Receivers::Command(1).insert(reply)), (None, None));
        }
    }
}
