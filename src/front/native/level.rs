//! How the native client, which has no store, copes with a group at feature level 1.
//!
//! A replica at level 1 ends a batch at the first command of a higher level and sends no reply to it. Until the group has answered such a
//! command, the front therefore ends its batch with it (`front::gather`), and the missing reply is supplied here.

use super::split;
use bytes::Bytes;
use quorate_core::base::level::FIRST;
use quorate_resp::batch::Reader;
use quorate_resp::command::level_error;
use quorate_resp::reply::{Version, Writer};

/// The agreed `replies` to `batch`, completed if the group is at level 1, and whether they prove a higher level.
pub(super) fn complete(batch: &[u8], replies: Bytes) -> (Bytes, bool) {
    let Some(answered) = Reader::new(batch).position(|command| FIRST < command.op.level()) else {
        return (replies, false);
    };
    if split::ends(&replies, answered).is_none() {
        return (replies, true);
    }
    let mut completed = replies.to_vec();
    let mut out = Writer::new(&mut completed, Version::Resp2);
    for command in Reader::new(batch).skip(answered) {
        match command.op.level() {
            FIRST => out.error(
                "TRYAGAIN command not executed: it was sent behind one that the cluster does not support yet",
            ),
            needed => out.error(&level_error(command.op.name(), needed, FIRST)),
        }
    }
    (completed.into(), false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_resp::{Op, batch};

    fn completed(ops: &[Op], replies: &'static str) -> (String, bool) {
        let mut body = Vec::new();
        ops.iter().for_each(|op| batch::write(&mut body, *op, 0, std::iter::empty()));
        let (replies, is_higher) = complete(&body, Bytes::from_static(replies.as_bytes()));
        assert!(split::ends(&replies, ops.len()).is_some(), "one reply for each command");
        (String::from_utf8(replies.to_vec()).unwrap(), is_higher)
    }

    #[test]
    fn commands_that_a_group_at_level_1_left_unanswered_get_errors() {
        let (replies, is_higher) = completed(&[Op::Incr, Op::Setex, Op::Get], ":1\r\n");
        let lines: Vec<_> = replies.lines().collect();
        assert!(!is_higher && lines[0] == ":1" && lines[2].starts_with("-TRYAGAIN"), "{replies}");
        assert!(lines[1].starts_with("-ERR 'setex' needs feature level 2, but the cluster is at level 1"));
        assert!(completed(&[Op::Exec], "").0.starts_with("-ERR 'exec' needs"));
    }

    #[test]
    fn only_a_reply_to_a_newer_command_proves_a_higher_level() {
        assert_eq!(completed(&[Op::Incr], ":1\r\n"), (":1\r\n".into(), false));
        assert_eq!(completed(&[Op::Incr, Op::Setex], ":1\r\n+OK\r\n"), (":1\r\n+OK\r\n".into(), true));
    }
}
