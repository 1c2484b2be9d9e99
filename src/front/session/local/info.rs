//! INFO, ROLE and CONFIG GET: facts and figures of this node in the form that clients and tools parse.

use super::{COSTLY_PATTERN, compose, other_subcommand};
use crate::arguments::Args;
use crate::session::{Desk, Session, wrong_number};
use crate::shared::routes::GroupView;
use crate::shared::view::REDIS_VERSION;
use quorate_core::base::{NodeId, Reign};
use quorate_resp::glob::Pattern;
use std::fmt::Write;

/// The steps of matching that all patterns of one `CONFIG GET` may take.
const MATCHING_STEPS_MAX: usize = 1 << 24;

type Section = (&'static str, fn(&Desk) -> String);

/// In the order of Redis.
const SECTIONS: [Section; 8] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

pub(crate) fn answer(session: &mut Session, desk: &mut Desk, args: Args) {
    let every = ["default", "all", "everything"];
    let all = args.len() == 1 || (1..args.len()).any(|at| every.iter().any(|name| args.is(at, name)));
    compose(session, desk, |desk, out| {
        let mut text = String::new();
        for (name, write) in SECTIONS {
            if all || (1..args.len()).any(|at| args.is(at, name)) {
                let gap = if text.is_empty() { "" } else { "\r\n" };
                line(&mut text, format_args!("{gap}# {name}"));
                text.push_str(&write(desk));
            }
        }
        out.verbatim(&text);
    });
    desk.count_groups_as_work();
}

fn line(text: &mut String, line: std::fmt::Arguments) {
    write!(text, "{line}\r\n").expect("a string takes whatever is written");
}

fn lines(pairs: &[(&str, String)]) -> String {
    let mut text = String::new();
    pairs.iter().for_each(|(key, value)| line(&mut text, format_args!("{key}:{value}")));
    text
}

fn server(desk: &Desk) -> String {
    let uptime = desk.now.since(desk.started).as_secs();
    lines(&[
        ("redis_version", REDIS_VERSION.to_string()),
        ("quorate_version", env!("CARGO_PKG_VERSION").to_string()),
        ("redis_mode", "standalone".to_string()),
        ("arch_bits", usize::BITS.to_string()),
        ("multiplexing_api", "io_uring".to_string()),
        ("process_id", desk.view.process.to_string()),
        ("run_id", desk.view.run_name()),
        ("tcp_port", desk.view.own().map_or(0, |own| own.port).to_string()),
        ("server_time_usec", (desk.clock.0 * 1000).to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
    ])
}

fn clients(desk: &Desk) -> String {
    lines(&[
        ("connected_clients", desk.fronts.open().to_string()),
        ("maxclients", desk.options.connections_max.to_string()),
        ("blocked_clients", desk.fronts.hub().interests().blocked.to_string()),
    ])
}

/// Adds up a number over the groups of which this node has a replica.
fn sum(desk: &Desk, number: impl Fn(&GroupView) -> u64) -> u64 {
    desk.groups
        .serving_views()
        .filter(|group| group.is_member)
        .map(|group| number(group))
        .fold(0, u64::saturating_add)
}

fn memory(desk: &Desk) -> String {
    let is_limited = desk.groups.serving_views().all(|group| !group.is_member || group.memory_max != 0);
    lines(&[
        ("used_memory", sum(desk, |group| group.extent.memory.get()).to_string()),
        ("maxmemory", if is_limited { sum(desk, |group| group.memory_max) } else { 0 }.to_string()),
        ("maxmemory_policy", "noeviction".to_string()),
    ])
}

fn persistence(desk: &Desk) -> String {
    lines(&[("loading", u8::from(desk.loading).to_string()), ("aof_enabled", "1".to_string())])
}

fn stats(desk: &Desk) -> String {
    let Desk { counters, fronts, .. } = desk;
    let [channels, patterns, shard_channels] =
        fronts.hub().interests().subscribed.each_ref().map(|names| names.len());
    let (commands, bytes_in) = fronts.traffic_beside(desk.shard);
    lines(&[
        ("total_connections_received", (fronts.served() + fronts.refused()).to_string()),
        ("total_commands_processed", (counters.commands + commands).to_string()),
        ("total_net_input_bytes", (counters.bytes_in + bytes_in).to_string()),
        ("rejected_connections", fronts.refused().to_string()),
        ("pubsub_channels", channels.to_string()),
        ("pubsub_patterns", patterns.to_string()),
        ("pubsubshard_channels", shard_channels.to_string()),
    ])
}

fn replication(desk: &Desk) -> String {
    let view = &desk.view;
    let (committed, applied) = (view.facts.committed.get(), view.facts.applied.get());
    let mut text = lines(&[("role", view.role().to_string())]);
    if view.leads() {
        let followers = view.followers(desk.now);
        line(&mut text, format_args!("connected_slaves:{}", followers.len()));
        for (place, follower) in followers.iter().enumerate() {
            let (host, port) = (&follower.member.host, follower.member.port);
            let state = if follower.restored { "send_bulk" } else { "online" };
            let (offset, lag) = (follower.matched, follower.silent.as_secs());
            line(
                &mut text,
                format_args!("slave{place}:ip={host},port={port},state={state},offset={offset},lag={lag}"),
            );
        }
    } else {
        let leader = view.leader().and_then(|node| view.member(node));
        text.push_str(&lines(&[
            ("master_host", leader.map_or(String::new(), |m| m.host.clone())),
            ("master_port", leader.map_or(0, |m| m.port).to_string()),
            ("master_link_status", if leader.is_some() { "up" } else { "down" }.to_string()),
            ("slave_repl_offset", applied.to_string()),
            ("slave_read_only", "0".to_string()),
            ("connected_slaves", "0".to_string()),
        ]));
    }
    let reign = Reign::of(view.facts.term.get());
    // All members share one history, so one name.
    text.push_str(&lines(&[
        ("master_replid", view.name_of(NodeId(0))),
        ("master_repl_offset", if view.leads() { committed } else { applied }.to_string()),
        ("quorate_node", view.node.to_string()),
        ("quorate_epoch", reign.epoch.to_string()),
        ("quorate_term", reign.term.to_string()),
    ]));
    text
}

fn cluster(_: &Desk) -> String {
    lines(&[("cluster_enabled", "0".to_string())])
}

fn keyspace(desk: &Desk) -> String {
    match sum(desk, |group| group.keys.get()) {
        0 => String::new(),
        keys => {
            let expires = sum(desk, |group| group.expiring.get());
            lines(&[("db0", format!("keys={keys},expires={expires},avg_ttl=0"))])
        }
    }
}

/// ROLE: a leader tells of its followers, a follower of its leader.
pub(crate) fn role(session: &mut Session, desk: &mut Desk) {
    compose(session, desk, |desk, out| {
        let view = &desk.view;
        let (committed, applied) = (view.facts.committed.get() as i64, view.facts.applied.get() as i64);
        if view.leads() {
            out.array(3);
            out.bulk(b"master");
            out.integer(committed);
            let followers = view.followers(desk.now);
            out.array(followers.len());
            for follower in followers {
                out.array(3);
                out.bulk(follower.member.host.as_bytes());
                out.bulk_integer(i64::from(follower.member.port));
                out.bulk_integer(follower.matched as i64);
            }
        } else {
            let leader = view.leader().and_then(|node| view.member(node));
            out.array(5);
            out.bulk(b"slave");
            out.bulk(leader.map_or("", |m| m.host.as_str()).as_bytes());
            out.integer(leader.map_or(0, |m| i64::from(m.port)));
            out.bulk(if leader.is_some() { b"connected" } else { b"connect" });
            out.integer(applied);
        }
    });
}

/// CONFIG GET of the settings that clients and tools ask for. They are set in the configuration file, so SET is an error.
pub(crate) fn config(session: &mut Session, desk: &mut Desk, args: Args) {
    if args.is(1, "SET") {
        return config_set(session, desk, args);
    }
    if args.is(1, "REWRITE") {
        return session.error(desk, FIXED);
    }
    if args.is(1, "RESETSTAT") {
        desk.fronts.latencies().reset_histograms();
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

const FIXED: &str =
    "ERR settings cannot be changed at run time; edit the configuration file and restart the node";

/// A change holds for this node until it restarts. One setting at a time, so that an error leaves nothing half done.
fn config_set(session: &mut Session, desk: &mut Desk, args: Args) {
    let outcome = match args.len() {
        4 if args.is(2, "notify-keyspace-events") => Some(super::pubsub::set_notifications(desk, args.at(3))),
        4 => desk.fronts.latencies().set(args.at(2), args.at(3)),
        _ => None,
    };
    match outcome {
        Some(Ok(())) => session.reply(desk, |out| out.ok()),
        Some(Err(why)) => session.error(desk, &why),
        None => session.error(desk, FIXED),
    }
}

fn settings(desk: &Desk) -> [(&'static str, String); 13] {
    let own = desk.view.own();
    [
        ("appendfsync", "always".to_string()),
        ("appendonly", "yes".to_string()),
        ("bind", own.map_or(String::new(), |m| m.host.clone())),
        ("cluster-enabled", "no".to_string()),
        ("databases", "1".to_string()),
        // Hashes keep the order of their fields up to this size, as Redis's listpacks do.
        ("hash-max-listpack-entries", "128".to_string()),
        ("maxclients", desk.options.connections_max.to_string()),
        ("maxmemory", desk.groups.views().next().map_or(0, |first| first.memory_max).to_string()),
        ("maxmemory-policy", "noeviction".to_string()),
        ("notify-keyspace-events", desk.fronts.hub().interests().notifications.text()),
        ("port", own.map_or(0, |m| m.port).to_string()),
        ("proto-max-bulk-len", desk.options.limits.bulk_bytes_max.to_string()),
        ("save", String::new()),
    ]
}
