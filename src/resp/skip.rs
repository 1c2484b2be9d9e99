//! Shows the commands of a log entry to an operator, and replaces those that replicas are to skip.
//!
//! The replacement is a `SET` with too few arguments. It changes nothing and has one reply, so the other replies keep their positions.

use super::Op;
use super::batch::{Command, FLAG_RESP3, Frames, write, write_frame};
use super::named::{NAME_BYTES_MAX, Name};

/// The only argument of a replacement, and its reply.
pub const SKIPPED: &str =
    "ERR an operator has skipped this command because its log entry crashed the nodes; it was not executed";

/// Whether `command` stands for one that was skipped.
pub fn is_replacement(command: &Command<'_>) -> bool {
    command.op == Op::Set && command.args().eq([SKIPPED.as_bytes()])
}

/// Returns the batch with each command replaced for which `is_skipped` is true. Commands are numbered from 1.
pub fn skip(batch: &[u8], is_skipped: impl Fn(usize) -> bool) -> Vec<u8> {
    let (mut out, mut replacement, text) = (Vec::new(), Vec::new(), SKIPPED.as_bytes());
    write(&mut replacement, Op::Set, 0, [text].into_iter());
    for (frame, number) in Frames::new(batch).zip(1..) {
        let (op, header) = (Op::from_u8(frame.opcode), frame.args().next().unwrap_or_default());
        let flags = frame.flags & FLAG_RESP3;
        // A `SCOPE` is never skipped, or the next command would run without its user's access rules.
        if !is_skipped(number) || op == Some(Op::Scope) {
            write_frame(&mut out, frame.code(), frame.flags, frame.args());
        // `DEFERRED` and `ONCE` commands are retried automatically, so keep the wrapper, which uses up the
        // sequence number.
        } else if op == Some(Op::Deferred) {
            write(&mut out, Op::Deferred, flags, [header, &replacement].into_iter());
        } else if let Some(name) = Name::decode(header).filter(|_| op == Some(Op::Once)) {
            let buffer = &mut [0; NAME_BYTES_MAX];
            write(&mut out, Op::Once, flags, [Name { op: Op::Set, ..name }.encode(buffer), text].into_iter());
        } else {
            out.extend_from_slice(&replacement);
        }
    }
    out
}

/// One line for each command of the batch. An argument is cut after `argument_bytes_max`.
pub fn describe(batch: &[u8], argument_bytes_max: usize) -> Vec<String> {
    lines(batch, argument_bytes_max, true)
}

/// Like `describe`. The commands inside an `EXEC` or a `DEFERRED` are expanded only if `is_outer`, which
/// bounds the recursion.
fn lines(batch: &[u8], bytes_max: usize, is_outer: bool) -> Vec<String> {
    let line = |frame: super::batch::Frame<'_>| match frame.command() {
        Some(command) => line(&command, bytes_max, is_outer),
        None => format!("(internal opcode {})", frame.opcode),
    };
    Frames::new(batch).map(line).collect()
}

fn line(command: &Command<'_>, bytes_max: usize, is_outer: bool) -> String {
    let (op, mut args) = (command.op, command.args());
    if op == Op::Once
        && let Some(name) = args.clone().next().and_then(Name::decode)
    {
        let inner = line(&command.without_first_argument().as_op(name.op, 0), bytes_max, is_outer);
        return format!("ONCE {} {} {inner}", name.client.bytes.escape_ascii(), name.sequence);
    }
    let quoted = |arg: &[u8]| match arg.len() {
        len if len <= bytes_max => format!(" \"{}\"", arg.escape_ascii()),
        len => format!(" \"{}\"... ({len} bytes)", arg[..bytes_max].escape_ascii()),
    };
    let rest = match op {
        Op::Exec | Op::Deferred if is_outer => {
            format!(" {{ {} }}", lines(args.nth(1).unwrap_or_default(), bytes_max, false).join("; "))
        }
        // These hold password hashes.
        Op::Scope | Op::SetAcl => " (the rules of users)".into(),
        _ => args.map(quoted).collect(),
    };
    op.name().to_ascii_uppercase() + &rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deferred::{Condition, DeferredHeader};

    fn frame(op: Op, args: &[&[u8]]) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out, op, 0, args.iter().copied());
        out
    }

    #[test]
    fn only_the_chosen_commands_are_replaced_and_wrappers_stay() {
        let incr = frame(Op::Incr, &[b"a\n"]);
        let mut batch = [incr.clone(), frame(Op::Scope, &[b"hash"]), frame(Op::Exec, &[b"", &incr])].concat();
        DeferredHeader {
            queue: 1,
            sequence: 2,
            min_pending: 0,
            quota: 0,
            condition: Condition::Always,
            origin: None,
        }
        .write(&mut batch, &incr);
        let (incr, scope) = (r#"INCR "a\n""#, "SCOPE (the rules of users)");
        let wrapped = |name, inner| format!("{name} {{ {inner} }}");
        assert_eq!(describe(&batch, 3), [incr, scope, &wrapped("EXEC", incr), &wrapped("DEFERRED", incr)]);
        assert_eq!(skip(&batch, |_| false), batch);
        let set = format!("SET \"ERR\"... ({} bytes)", SKIPPED.len());
        assert_eq!(
            describe(&skip(&batch, |number| 1 < number), 3),
            [incr, scope, &set, &wrapped("DEFERRED", &set)]
        );
    }
}
