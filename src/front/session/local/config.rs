//! `CONFIG`. A change goes through the log of group 1 like one of users, so it holds on all nodes and survives restarts.

use super::info::eviction;
use super::{COSTLY_PATTERN, other_subcommand};
use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::session::acl::commands::settings_change;
use crate::session::groups::FIRST;
use crate::session::{Burst, Desk, Refusal, Session, Taken, wrong_number};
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
pub(crate) fn take(session: &mut Session, desk: &mut Desk, args: Args, burst: &Burst) -> Taken {
    if args.is(1, "SET") {
        let outcome = set(session, desk, args, burst);
        return session.taken(desk, outcome);
    }
    if args.is(1, "GET")
        && names_replicated(args)
        && let Err(stop) = session.sync(desk, burst)
    {
        return Taken::Not(stop);
    }
    answer(session, desk, args);
    Taken::Yes
}

fn names_replicated(args: Args) -> bool {
    PATTERN_BYTES_MAX < args.from(2).map(|text| 1 + text.len()).sum()
        || args.from(2).map(<[u8]>::to_ascii_lowercase).any(|text| {
            let pattern = Pattern::new(&text);
            NAMES.iter().any(|name| pattern.matches(name.as_bytes()))
        })
}

fn set(session: &mut Session, desk: &mut Desk, args: Args, burst: &Burst) -> Result<(), Refusal> {
    let settings =
        Setting::parse_all(&Vec::from_iter(args.from(2))).map_err(|why| Refusal::Error(why.into()))?;
    let has_table = desk.access.source != UserSource::None;
    if has_table && level::ATOMICITY <= desk.groups[FIRST].view.level.get() {
        // Other groups do not order their events after this entry, so all nodes get time to apply it before the client goes on.
        let is_delayed =
            !desk.groups.is_single() && settings.iter().any(|setting| setting.name() == NOTIFICATIONS);
        return session.change_table(desk, &settings_change(&settings), is_delayed, burst);
    }
    if has_table && !desk.knows_level() {
        return Err(Refusal::Error(failure_text(Failure::NoLeader)[1..].trim_end().into()));
    }
    // Older releases have no replicated settings, and their clients still need to start during an upgrade.
    settings.iter().for_each(|setting| setting.apply(desk.fronts.hub(), desk.fronts.latencies()));
    session.reply(desk, |out| out.ok());
    Ok(())
}

/// Answers the subcommands other than `SET`.
pub(crate) fn answer(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "REWRITE") {
        return session.error(desk, FIXED);
    }
    if args.is(1, "RESETSTAT") {
        desk.fronts.latencies().reset_histograms();
        desk.fronts.statistics().reset();
        return session.reply(desk, |out| out.ok());
    }
    if !args.is(1, "GET") {
        return other_subcommand(session, desk, args);
    }
    if args.len() < 3 {
        return session.error(desk, &wrong_number("config|get"));
    }
    let all = settings(desk).into_iter().chain(desk.fronts.latencies().settings());
    let (mut found, mut steps) = (Vec::from_iter(all.map(|setting| (setting, false))), 0);
    for text in args.from(2).map(<[u8]>::to_ascii_lowercase) {
        let pattern = Pattern::new(&text);
        found.iter_mut().for_each(|((name, _), is_wanted)| *is_wanted |= pattern.matches(name.as_bytes()));
        (steps, desk.composed) = (steps + pattern.steps(), desk.composed + pattern.steps());
        if pattern.is_too_costly() || MATCHING_STEPS_MAX < steps {
            return session.error(desk, COSTLY_PATTERN);
        }
    }
    found.retain(|(_, is_wanted)| *is_wanted);
    session.reply(desk, |out| {
        out.map(found.len());
        for ((name, value), _) in found {
            out.bulk(name.as_bytes());
            out.bulk(value.as_bytes());
        }
    });
}

fn settings(desk: &Desk) -> [(&'static str, String); 13] {
    let own = desk.view.own();
    [
        ("appendfsync", "always".to_string()),
        ("appendonly", "yes".to_string()),
        ("bind", own.map_or(String::new(), |m| m.host.clone())),
        ("cluster-enabled", "no".to_string()),
        ("databases", quorate_resp::database::COUNT.to_string()),
        // Hashes keep the order of their fields up to this size, as Redis's listpacks do.
        ("hash-max-listpack-entries", "128".to_string()),
        ("maxclients", desk.options.connections_max.to_string()),
        ("maxmemory", desk.groups.views().next().map_or(0, |first| first.memory_max).to_string()),
        ("maxmemory-policy", eviction(desk).name().into()),
        (NOTIFICATIONS, desk.fronts.hub().interests().notifications.unwrap_or_default().text()),
        ("port", own.map_or(0, |m| m.port).to_string()),
        ("proto-max-bulk-len", desk.options.limits.bulk_bytes_max.to_string()),
        ("save", String::new()),
    ]
}
