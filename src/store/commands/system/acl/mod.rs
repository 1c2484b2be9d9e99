//! Stores the ACL users in a hidden record of group 1, and executes the commands that change and return that
//! record.
//!
//! `resp::acl` has the formats. `scope` enforces the rules that only the store can check. The limits and
//! error texts of this module are replicated behaviour. Changing one needs a new feature level.

pub(crate) mod approved;
pub(crate) mod author;
pub(crate) mod scope;
#[cfg(test)]
mod tests;

use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::table::audit;
use crate::table::fields::Fields;
use crate::table::record::Kind;
use quorate_core::base::{Arrange, GROUP_ONE, SortedSet, level};
use quorate_core::limits::{KIB, is_client};
use quorate_resp::acl::{
    ADMIN_BYTES_PER_SECOND_MIN, DEFAULT, DELETE_USERS, GROUP_FIELD, HAS_IDENTITY, LOGINS, Logins, Quota,
    SET_GROUP, SET_SETTINGS, SET_USER, SETTING_FIELD, USER_FIELD, User, VERSION_FIELD, decode_number,
    decode_quota, decode_user, encode_list, rule_error,
};
use quorate_resp::batch::Args;

/// The size limit of the record, which is hashed, saved and sent to a native client as a whole.
const RECORD_BYTES_MAX: u64 = 512 * KIB as u64;
/// The size limit of a user's rules, which are sent along with some of the user's commands.
const USER_BYTES_MAX: usize = 16 * KIB;

/// The key of the users' record. Like the audit trail, the record survives `FLUSHALL` and does not count
/// against the memory limit.
fn key() -> Vec<u8> {
    [&audit::PREFIX[..], b"users"].concat()
}

fn fields(state: &State) -> Option<&Fields> {
    state.look_object(&key(), Kind::Users).ok().flatten()
}

fn field<'s>(state: &'s State, name: &[u8]) -> Option<&'s [u8]> {
    fields(state)?.get(state.table.field_mark(name), name)
}

fn version(state: &State) -> u64 {
    field(state, VERSION_FIELD).map_or(0, decode_number)
}

fn pairs(state: &State) -> impl Iterator<Item = (&[u8], &[u8])> {
    fields(state).map_or(&[][..], Fields::items).iter().map(|field| (field.name(), field.value()))
}

/// Sends the whole record to the listener. Call it after the record may have changed.
pub(crate) fn publish(state: &State) {
    if let Some(listener) = state.entry.access.listener.as_ref().filter(|_| state.group == GROUP_ONE) {
        listener.changed_to(&encoded(state));
    }
}

/// Like `publish`, after a change of only these users, classes or settings. Parsing all users again would make creating many of them quadratic.
fn publish_edit<'a>(state: &State, before: u64, kind: u8, names: impl Iterator<Item = &'a [u8]>) {
    let Some(listener) = &state.entry.access.listener else { return };
    let names = Vec::from_iter(names.map(|name| field_name(kind, name)).chain([VERSION_FIELD.to_vec()]));
    if !listener.edited(before, &Vec::from_iter(names.iter().map(|name| (&name[..], field(state, name))))) {
        publish(state);
    }
}

/// USERS [version]. Replies with the record if a version is given and differs from the record's, and
/// otherwise with `OK`.
pub(crate) fn read(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.next().is_none_or(|known| decode_number(known) == version(state)) {
        reply.ok();
        return Ok(());
    }
    reply.bulk(&encoded(state));
    Ok(())
}

fn encoded(state: &State) -> Vec<u8> {
    let mut pairs: Vec<_> = pairs(state).collect();
    pairs.arrange();
    encode_list(&pairs.into_iter().flat_map(|(name, value)| [name, value]).collect::<Vec<_>>())
}

/// SETACL. A change takes effect as a whole or not at all.
pub(crate) fn change(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if state.group != GROUP_ONE {
        return Err(CommandError::Syntax);
    }
    if state.routing.writers.is_some() {
        return approved::replace(state, args).map(|()| reply.ok());
    }
    // A native client can submit any batch, and may belong to an untrusted worker.
    if is_client(state.entry.origin.node) && sets_settings(state, args.clone()) {
        return Err(CommandError::text("NOPERM a native client cannot change settings; connect to a node"));
    }
    if is_client(state.entry.origin.node) {
        return Err(CommandError::text(
            "NOPERM a native client cannot change users or quotas; connect to a node",
        ));
    }
    edit(state, args, reply)
}

fn sets_settings(state: &State, mut args: Args<'_>) -> bool {
    level::V6 <= state.level && args.next() == Some(SET_SETTINGS)
}

/// Applies one `SETACL` change, and tells the listener which fields have changed.
fn edit(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let before = version(state);
    let version = before.saturating_add(1).max(state.now.0);
    let (mut verb, mut logins) = (next(&mut args)?, Logins::default());
    if verb == LOGINS && level::V4 <= state.level {
        (logins, verb) = (Logins::decode(next(&mut args)?), next(&mut args)?);
        logins.needs_password &= level::V6 <= state.level;
    }
    if verb == SET_USER && state.level < level::V5 {
        args.clone().try_for_each(|rule| check_level(rule, state.level))?;
    }
    let (kind, count, step) = match verb {
        SET_GROUP => (GROUP_FIELD, 1, 1),
        SET_SETTINGS => (SETTING_FIELD, usize::MAX, 2),
        DELETE_USERS => (USER_FIELD, usize::MAX, 1),
        _ => (USER_FIELD, 1, 1),
    };
    let names = args.clone().step_by(step).take(count);
    match verb {
        SET_USER => set_user(state, version, logins, args).map(|()| reply.ok()),
        SET_GROUP => set_group(state, version, args).map(|()| reply.ok()),
        SET_SETTINGS if level::V6 <= state.level => set_settings(state, version, args).map(|()| reply.ok()),
        DELETE_USERS => delete_users(state, version, logins, args).map(|count| reply.count(count)),
        _ => Err(CommandError::Syntax),
    }?;
    state.measure(fields(state).map_or(0, Fields::weight) / 4);
    publish_edit(state, before, kind, names);
    Ok(())
}

fn field_name(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name].concat()
}

/// Fails if the users in `losing` are the only ones who can log in and change users. Deciding this here, in
/// log order, covers concurrent changes.
fn keep_administrator(state: &State, logins: Logins, losing: &SortedSet<&[u8]>) -> Outcome {
    // With zero trust, the operator is the administrator.
    if state.routing.writers.is_some() {
        return Ok(());
    }
    let is_administrator = |name: &[u8]| {
        let (text, stored) = (String::from_utf8_lossy(name), field(state, &field_name(USER_FIELD, name)));
        stored
            .map_or_else(|| User::initial(&text), |value| decode_user(&text, value).1)
            .is_administrator(logins)
    };
    let Some(last) = losing.iter().find(|name| level::V4 <= state.level && is_administrator(name)) else {
        return Ok(());
    };
    let stored = pairs(state).filter_map(|(field, _)| field.strip_prefix(&[USER_FIELD]));
    if std::iter::once(DEFAULT.as_bytes())
        .chain(stored)
        .any(|name| !losing.contains(name) && is_administrator(name))
    {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "ERR this change of user '{}' would leave nobody who can log in and change users; first make another user that is on, has a \
         password, may run ACL SETUSER and has no bytes-per-second below {ADMIN_BYTES_PER_SECOND_MIN}: ACL SETUSER <name> on ><password> +acl",
        String::from_utf8_lossy(last)
    )))
}

fn set_user(state: &mut State, version: u64, logins: Logins, mut args: Args<'_>) -> Outcome {
    let name = std::str::from_utf8(next(&mut args)?).map_err(|_| CommandError::Syntax)?;
    let field_name = field_name(USER_FIELD, name.as_bytes());
    let (created, mut user) = match field(state, &field_name) {
        Some(value) => decode_user(name, value),
        None if name == DEFAULT => (0, User::initial(name)),
        None if state.level < level::V6 => (version, User::initial(name)),
        None => (version | HAS_IDENTITY, User::initial(name)),
    };
    let too_long = || {
        CommandError::text(format!(
            "ERR the rules of a user may have {USER_BYTES_MAX} bytes; use fewer patterns"
        ))
    };
    if USER_BYTES_MAX < args.clone().map(<[u8]>::len).sum::<usize>() {
        return Err(too_long());
    }
    for rule in args {
        if state.level < level::V4 && User::is_order_rule(rule) {
            return Err(CommandError::text(rule_error(rule, "Syntax error")));
        }
        user.apply(rule, false).map_err(|why| CommandError::text(rule_error(rule, why)))?;
    }
    let rules = encode_list(&user.stored_rules());
    if USER_BYTES_MAX < rules.len() {
        return Err(too_long());
    }
    if !user.is_administrator(logins) {
        keep_administrator(state, logins, &SortedSet::from([name.as_bytes()]))?;
    }
    put(state, version, &field_name, &[&created.to_le_bytes()[..], &rules].concat())
}

fn set_group(state: &mut State, version: u64, mut args: Args<'_>) -> Outcome {
    let name = field_name(GROUP_FIELD, next(&mut args)?);
    let mut quota = field(state, &name).map(decode_quota).unwrap_or_default();
    if !args.all(|rule| quota.apply(rule)) {
        return Err(CommandError::Syntax);
    }
    if quota == Quota::default() {
        remove(state, version, &name);
        return Ok(());
    }
    put(state, version, &name, &encode_list(&quota.rules()))
}

/// The front ends check names and values, and ignore those that they do not understand.
fn set_settings(state: &mut State, version: u64, mut args: Args<'_>) -> Outcome {
    let (count, bytes) = (args.clone().count(), args.clone().map(<[u8]>::len).sum::<usize>());
    if count == 0 || count % 2 == 1 {
        return Err(CommandError::Syntax);
    }
    // One check for all fields, so that none is stored unless all are.
    check_space(state, bytes + count)?;
    while let Some((name, value)) = args.next().zip(args.next()) {
        store(state, version, &field_name(SETTING_FIELD, name), value);
    }
    Ok(())
}

fn delete_users(
    state: &mut State,
    version: u64,
    logins: Logins,
    names: Args<'_>,
) -> Result<usize, CommandError> {
    if names.clone().any(|name| name == DEFAULT.as_bytes()) {
        return Err(CommandError::text("ERR The 'default' user cannot be removed"));
    }
    keep_administrator(state, logins, &names.clone().collect())?;
    Ok(names.filter(|name| remove(state, version, &field_name(USER_FIELD, name))).count())
}

fn put(state: &mut State, version: u64, name: &[u8], value: &[u8]) -> Outcome {
    let added =
        (name.len() + value.len()).saturating_sub(field(state, name).map_or(0, |old| name.len() + old.len()));
    check_space(state, added)?;
    store(state, version, name, value);
    Ok(())
}

fn check_space(state: &State, added: usize) -> Outcome {
    if 0 < added && RECORD_BYTES_MAX < fields(state).map_or(0, Fields::weight) + added as u64 {
        return Err(CommandError::text(format!(
            "ERR all users and quotas together may have {RECORD_BYTES_MAX} bytes; delete a user"
        )));
    }
    Ok(())
}

fn store(state: &mut State, version: u64, name: &[u8], value: &[u8]) {
    // Below feature level 3 a client could have used this key.
    if state.look_object(&key(), Kind::Users).is_err() {
        state.remove(&key());
    }
    state.put_object_field(&key(), Kind::Users, VERSION_FIELD, &version.to_le_bytes());
    state.put_object_field(&key(), Kind::Users, name, value);
}

/// Returns whether the field existed.
fn remove(state: &mut State, version: u64, name: &[u8]) -> bool {
    let exists = field(state, name).is_some();
    if exists {
        state.put_object_field(&key(), Kind::Users, VERSION_FIELD, &version.to_le_bytes());
        state.remove_object_field(&key(), name);
    }
    exists
}

/// Fails if the rule names a command above the feature level. Older replicas refuse a rule for a command that
/// they do not know.
fn check_level(rule: &[u8], level: u64) -> Outcome {
    let words = rule
        .split(|byte| b" ()|".contains(byte))
        .filter_map(|word| word.strip_prefix(b"+").or(word.strip_prefix(b"-")));
    for command in words
        .filter(|name| quorate_resp::support::refusal(name, level::V3).is_none())
        .filter_map(quorate_resp::table::find)
    {
        let needed = match command.kind {
            quorate_resp::command::Kind::Data(op) => op.level(),
            _ if command.name == "sentinel" => level::V5,
            _ => continue,
        };
        if level < needed {
            return Err(CommandError::text(quorate_resp::command::level_error(command.name, needed, level)));
        }
    }
    Ok(())
}
