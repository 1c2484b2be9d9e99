//! `CONFIG`. Like a change of users, a change of settings goes through the log of group 1, so it holds on all
//! nodes and survives restarts.

use super::info::eviction;
use super::{COSTLY_PATTERN, other_subcommand};
use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::session::acl::commands::settings_change;
use crate::session::groups::FIRST;
use crate::session::{CommandCounts, Refusal, Session, SessionContext, Taken, wrong_number};
use crate::shared::settings::{FIXED, NAMES, NOTIFICATIONS, Setting};
use crate::shared::users::UserSource;
use quorate_core::base::level;
use quorate_core::wire::hop::Failure;
use quorate_resp::glob::Pattern;

/// The steps of matching that all patterns of one `CONFIG GET` may take.
const MATCHING_STEPS_MAX: usize = 1 << 24;
/// With more or longer patterns than this, `CONFIG GET` assumes that it returns a replicated setting.
const PATTERN_BYTES_MAX: usize = 256;

/// Takes `CONFIG` outside a transaction.
#[inline(never)]
pub(crate) fn take(
    session: &mut Session,
    context: &mut SessionContext,
    args: Args,
    counts: &CommandCounts,
) -> Taken {
    if args.is(1, "SET") {
        let outcome = set(session, context, args, counts);
        return session.taken(context, outcome);
    }
    if args.is(1, "GET")
        && names_replicated(args)
        && let Err(stop) = session.sync(context, counts)
    {
        return Taken::Not(stop);
    }
    answer(session, context, args);
    Taken::Yes
}

/// Whether a `CONFIG GET` may return a replicated setting, and so must first wait for the newest state of
/// group 1.
fn names_replicated(args: Args) -> bool {
    PATTERN_BYTES_MAX < args.from(2).map(|text| 1 + text.len()).sum()
        || args.from(2).map(<[u8]>::to_ascii_lowercase).any(|text| {
            let pattern = Pattern::new(&text);
            NAMES.iter().any(|name| pattern.matches(name.as_bytes()))
        })
}

fn set(
    session: &mut Session,
    context: &mut SessionContext,
    args: Args,
    counts: &CommandCounts,
) -> Result<(), Refusal> {
    let settings =
        Setting::parse_all(&Vec::from_iter(args.from(2))).map_err(|why| Refusal::Error(why.into()))?;
    let has_table = context.access.source != UserSource::None;
    if has_table && level::V6 <= context.groups[FIRST].view.level.get() {
        // Keyspace notifications of other groups are not ordered after this entry. So the reply is delayed,
        // to give all nodes time to apply the setting before the client goes on.
        let is_delayed =
            !context.groups.is_single() && settings.iter().any(|setting| setting.name() == NOTIFICATIONS);
        return session.change_table(context, &settings_change(&settings), is_delayed, counts);
    }
    if has_table && !context.knows_level() {
        return Err(Refusal::Error(failure_text(Failure::NoLeader)[1..].trim_end().into()));
    }
    // Below this feature level, settings are not replicated. Apply them to this node alone, so that clients
    // which set them can start during an upgrade.
    settings
        .iter()
        .for_each(|setting| setting.apply(context.front_ends.hub(), context.front_ends.latencies()));
    session.reply(context, |out| out.ok());
    Ok(())
}

/// Answers the subcommands other than `SET`.
pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    if args.is(1, "REWRITE") {
        return session.error(context, FIXED);
    }
    if args.is(1, "RESETSTAT") {
        context.front_ends.latencies().reset_histograms();
        context.front_ends.statistics().reset();
        return session.reply(context, |out| out.ok());
    }
    if !args.is(1, "GET") {
        return other_subcommand(session, context, args);
    }
    if args.len() < 3 {
        return session.error(context, &wrong_number("config|get"));
    }
    let all = settings(context).into_iter().chain(context.front_ends.latencies().settings());
    let (mut found, mut steps) = (Vec::from_iter(all.map(|setting| (setting, false))), 0);
    for text in args.from(2).map(<[u8]>::to_ascii_lowercase) {
        let pattern = Pattern::new(&text);
        found.iter_mut().for_each(|((name, _), is_wanted)| *is_wanted |= pattern.matches(name.as_bytes()));
        (steps, context.composed) = (steps + pattern.steps(), context.composed + pattern.steps());
        if pattern.is_too_costly() || MATCHING_STEPS_MAX < steps {
            return session.error(context, COSTLY_PATTERN);
        }
    }
    found.retain(|(_, is_wanted)| *is_wanted);
    session.reply(context, |out| {
        out.map(found.len());
        for ((name, value), _) in found {
            out.bulk(name.as_bytes());
            out.bulk(value.as_bytes());
        }
    });
}

fn settings(context: &SessionContext) -> [(&'static str, String); 13] {
    let own = context.view.own();
    [
        ("appendfsync", "always".to_string()),
        ("appendonly", "yes".to_string()),
        ("bind", own.map_or(String::new(), |m| m.host.clone())),
        ("cluster-enabled", "no".to_string()),
        ("databases", quorate_resp::database::COUNT.to_string()),
        // Hashes keep the order of their fields up to this size, as Redis's listpacks do.
        ("hash-max-listpack-entries", "128".to_string()),
        ("maxclients", context.options.connections_max.to_string()),
        ("maxmemory", context.groups.views().next().map_or(0, |first| first.memory_max).to_string()),
        ("maxmemory-policy", eviction(context).name().into()),
        (NOTIFICATIONS, context.front_ends.hub().interests().notifications.unwrap_or_default().text()),
        ("port", own.map_or(0, |m| m.port).to_string()),
        ("proto-max-bulk-len", context.options.limits.bulk_bytes_max.to_string()),
        ("save", String::new()),
    ]
}
