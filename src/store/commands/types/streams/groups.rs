//! `XGROUP`: creates and removes consumer groups and consumers.

use super::id::Id;
use super::layout::{Group, Writer};
use super::{Subcommand, is, no_group, subcommand, subcommand_syntax};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_resp::Op;
use quorate_resp::batch::Args;

const SUBCOMMANDS: [Subcommand; 5] = [
    (
        "CREATE",
        "<key> <group> <id>|$ [MKSTREAM] [ENTRIESREAD <count>]",
        (3, usize::MAX),
        "Create a group that is delivered the entries after the id.",
    ),
    ("CREATECONSUMER", "<key> <group> <consumer>", (3, 3), "Create a consumer."),
    ("DELCONSUMER", "<key> <group> <consumer>", (3, 3), "Remove a consumer and its pending entries."),
    ("DESTROY", "<key> <group>", (2, 2), "Remove a group."),
    (
        "SETID",
        "<key> <group> <id>|$ [ENTRIESREAD <count>]",
        (3, usize::MAX),
        "Set the id after which a group is delivered entries.",
    ),
];

const NO_KEY: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                      option to create an empty stream automatically.";

/// Whether `MKSTREAM` is given, and the value of `ENTRIESREAD`.
fn parse_options(action: &str, mut args: Args<'_>) -> Result<(bool, Option<u64>), CommandError> {
    let (mut may_create, mut read) = (false, None);
    while let Some(option) = args.next() {
        if action == "CREATE" && is(option, "MKSTREAM") {
            may_create = true;
            continue;
        }
        let value = args.next().filter(|_| is(option, "ENTRIESREAD"));
        read = match integer(value.ok_or_else(|| subcommand_syntax(Op::Xgroup, action))?)? {
            ..-1 => return Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1")),
            count => u64::try_from(count).ok(),
        };
    }
    Ok((may_create, read))
}

pub(super) fn run(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Some(action) = subcommand(Op::Xgroup, &SUBCOMMANDS, &mut args, reply)? else { return Ok(()) };
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    // An id, or the name of a consumer.
    let subject = args.next().unwrap_or_default();
    let (may_create, read) = parse_options(action, args)?;
    let mut writer = Writer::open(state, key)?;
    if !may_create && !writer.exists() {
        return Err(CommandError::text(NO_KEY));
    }
    let (meta, group) = (writer.read().meta, writer.read().group(name));
    match (action, group) {
        ("CREATE", _) => {
            let last = if subject == b"$" { meta.last } else { Id::parse(subject)? };
            if group.is_some() {
                return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
            }
            writer.create_group(name, last, read);
            writer.notify("xgroup-create", key);
            reply.ok();
        }
        ("DESTROY", _) => {
            if let Some(group) = group {
                writer.remove_group(name, group);
                writer.notify("xgroup-destroy", key);
            }
            reply.count(group.is_some().into());
        }
        (_, None) => return Err(no_group(key, name)),
        ("SETID", Some(mut group)) => {
            group.last = if subject == b"$" { meta.last } else { Id::parse_limit(subject, 0)? };
            group.read = read;
            writer.put_group(name, group);
            writer.notify("xgroup-setid", key);
            reply.ok();
        }
        ("CREATECONSUMER", Some(group)) => {
            reply.count(create_consumer(&mut writer, key, group, subject).into())
        }
        (_, Some(group)) => {
            let consumer = writer.read().consumer(group, subject);
            reply.count(consumer.map_or(0, |consumer| writer.remove_consumer(group, consumer)));
            if consumer.is_some() {
                writer.notify("xgroup-delconsumer", key);
            }
        }
    }
    Ok(())
}

/// Returns whether the consumer is new.
fn create_consumer(writer: &mut Writer<'_>, key: &[u8], group: Group, name: &[u8]) -> bool {
    let is_new = writer.read().consumer(group, name).is_none();
    if is_new {
        let consumer = writer.see_consumer(key, group, name);
        writer.put_consumer(group, consumer);
    }
    is_new
}
