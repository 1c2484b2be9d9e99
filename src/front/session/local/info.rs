//! `INFO` and `ROLE`: this node's status and statistics, in the form that Redis clients and tools parse.

use super::compose;
use crate::arguments::Args;
use crate::session::{Session, SessionContext};
use crate::shared::routes::GroupView;
use crate::shared::view::REDIS_VERSION;
use quorate_core::base::{EpochTerm, NodeId};
use quorate_core::machine::quota::Eviction;
use quorate_resp::command::Kind;
use quorate_resp::statistics::Count;
use quorate_runtime::io::process;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

type Section = (&'static str, fn(&SessionContext) -> String);

/// In the order of Redis, which has no `Storage`.
const SECTIONS: [Section; 13] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", modules),
    ("Commandstats", commands),
    ("Errorstats", errors),
    ("Cluster", cluster),
    ("Storage", storage),
    ("Keyspace", keyspace),
];

pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    let names = |name| (1..args.len()).any(|at| args.is(at, name));
    let (all, default) = (names("all") || names("everything"), args.len() == 1 || names("default"));
    let is_cluster_client = session.cluster_client.is_some();
    compose(session, context, |context, out| {
        let mut text = String::new();
        for (name, write) in SECTIONS {
            let write = if is_cluster_client && name == "Cluster" { cluster_port } else { write };
            if all || names(name) || default && name != "Commandstats" {
                let gap = if text.is_empty() { "" } else { "\r\n" };
                line(&mut text, format_args!("{gap}# {name}"));
                text.push_str(&write(context));
            }
        }
        out.verbatim(&text);
    });
    context.count_groups_as_work();
}

fn line(text: &mut String, line: std::fmt::Arguments) {
    write!(text, "{line}\r\n").expect("a string takes whatever is written");
}

fn lines(pairs: &[(&str, String)]) -> String {
    let mut text = String::new();
    pairs.iter().for_each(|(key, value)| line(&mut text, format_args!("{key}:{value}")));
    text
}

fn server(context: &SessionContext) -> String {
    let uptime = context.now.since(context.started).as_secs();
    lines(&[
        ("redis_version", REDIS_VERSION.to_string()),
        ("quorate_version", env!("CARGO_PKG_VERSION").to_string()),
        ("redis_mode", "standalone".to_string()),
        ("arch_bits", usize::BITS.to_string()),
        ("multiplexing_api", "io_uring".to_string()),
        ("process_id", context.view.process.to_string()),
        ("run_id", context.view.run_name()),
        ("tcp_port", context.view.own().map_or(0, |own| own.port).to_string()),
        ("server_time_usec", (context.clock.0 * 1000).to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
    ])
}

fn clients(context: &SessionContext) -> String {
    lines(&[
        ("connected_clients", context.front_ends.open().to_string()),
        ("maxclients", context.options.connections_max.to_string()),
        ("blocked_clients", context.front_ends.hub().interests().blocked.to_string()),
    ])
}

/// Adds up a counter over the groups of which this node has a replica.
fn sum(context: &SessionContext, number: impl Fn(&GroupView) -> u64) -> u64 {
    context
        .groups
        .serving_views()
        .filter(|group| group.is_member)
        .map(|group| number(group))
        .fold(0, u64::saturating_add)
}

fn memory(context: &SessionContext) -> String {
    let is_limited = context.groups.serving_views().all(|group| !group.is_member || group.memory_max != 0);
    let sizes = [
        ("used_memory", sum(context, |group| group.extent.memory.get())),
        ("used_memory_rss", process::resident_bytes()),
        ("used_memory_rss_peak", process::usage().1),
        ("maxmemory", if is_limited { sum(context, |group| group.memory_max) } else { 0 }),
    ];
    let mut text = String::new();
    for (name, bytes) in sizes {
        let power = (bytes.max(1).ilog2() / 10).min(4);
        let (scaled, digits, unit) = (
            bytes as f64 / 1024f64.powi(power as i32),
            2 * usize::from(0 < power),
            ["B", "K", "M", "G", "T"][power as usize],
        );
        line(&mut text, format_args!("{name}:{bytes}\r\n{name}_human:{scaled:.digits$}{unit}"));
    }
    text + &lines(&[("maxmemory_policy", eviction(context).name().into())])
}

/// The policy of the default class.
pub(super) fn eviction(context: &SessionContext) -> Eviction {
    context
        .groups
        .routes()
        .map_or(Eviction::Never, |it| it.router.catalog().eviction(it.router.class_of(b"")))
}

fn storage(context: &SessionContext) -> String {
    let figures = context.front_ends.statistics().storage.get().map(|it| it.figures()).unwrap_or_default();
    let numbers = [
        ("ram_resident_bytes", figures.resident_bytes),
        ("ram_limit_bytes", figures.ram_limit_bytes),
        ("cache_bytes", figures.cache_bytes),
        ("cache_limit_bytes", figures.cache_limit_bytes),
        ("cache_hits", figures.cache_hits),
        ("cold_reads", figures.cold_reads),
        ("values_disk_bytes", figures.disk_bytes),
    ];
    lines(&numbers.map(|(name, number)| (name, number.to_string())))
}

fn cpu(_: &SessionContext) -> String {
    let [user, system] = process::usage().0.map(|time| format!("{:.6}", time.as_secs_f64()));
    lines(&[("used_cpu_sys", system), ("used_cpu_user", user)])
}

fn modules(_: &SessionContext) -> String {
    lines(&super::MODULES.map(|(name, version)| {
        ("module", format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"))
    }))
}

fn commands(context: &SessionContext) -> String {
    let (latencies, mut text) = (context.front_ends.latencies(), String::new());
    for command in quorate_resp::table::COMMANDS {
        let (calls, micros) = match command.kind {
            Kind::Data(op) => (
                latencies.histograms[op as usize].iter().map(|it| it.load(Relaxed)).sum(),
                latencies.micros[op as usize].load(Relaxed),
            ),
            Kind::Local(what) => (context.front_ends.statistics().local_calls(what), 0),
        };
        if 0 < calls {
            let (name, each) = (command.name, micros as f64 / calls as f64);
            line(
                &mut text,
                format_args!("cmdstat_{name}:calls={calls},usec={micros},usec_per_call={each:.2}"),
            );
        }
    }
    text
}

fn errors(context: &SessionContext) -> String {
    context
        .front_ends
        .statistics()
        .errors()
        .iter()
        .map(|(code, count)| format!("errorstat_{code}:count={count}\r\n"))
        .collect()
}

fn persistence(context: &SessionContext) -> String {
    lines(&[("loading", u8::from(context.loading).to_string()), ("aof_enabled", "1".to_string())])
}

fn stats(context: &SessionContext) -> String {
    let SessionContext { counters, front_ends, .. } = context;
    let [channels, patterns, shard_channels] =
        front_ends.hub().interests().subscribed.each_ref().map(|names| names.len());
    let count = |what| front_ends.statistics().count(what).to_string();
    let (commands, bytes_in) = front_ends.traffic_beside(context.shard);
    lines(&[
        ("total_connections_received", (front_ends.served() + front_ends.refused()).to_string()),
        ("total_commands_processed", (counters.commands + commands).to_string()),
        ("total_net_input_bytes", (counters.bytes_in + bytes_in).to_string()),
        ("total_net_output_bytes", front_ends.statistics().bytes_out.load(Relaxed).to_string()),
        ("rejected_connections", front_ends.refused().to_string()),
        ("expired_keys", count(Count::Expired)),
        ("evicted_keys", count(Count::Evicted)),
        ("keyspace_hits", count(Count::Hits)),
        ("keyspace_misses", count(Count::Misses)),
        ("total_error_replies", front_ends.statistics().errors().values().sum::<u64>().to_string()),
        ("pubsub_channels", channels.to_string()),
        ("pubsub_patterns", patterns.to_string()),
        ("pubsubshard_channels", shard_channels.to_string()),
    ])
}

fn replication(context: &SessionContext) -> String {
    let view = &context.view;
    let (committed, applied) = (view.facts.committed.get(), view.facts.applied.get());
    let mut text = lines(&[("role", if context.is_master() { "master" } else { "slave" }.to_string())]);
    if context.is_master() {
        let followers = view.followers(context.now);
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
    let epoch_term = EpochTerm::of(view.facts.term.get());
    // All members share one history, so they have the same replication id.
    text.push_str(&lines(&[
        ("master_replid", view.name_of(NodeId(0))),
        ("master_repl_offset", if view.leads() { committed } else { applied }.to_string()),
        ("quorate_node", view.node.to_string()),
        ("quorate_epoch", epoch_term.epoch.to_string()),
        ("quorate_term", epoch_term.term.to_string()),
    ]));
    text
}

fn cluster(_: &SessionContext) -> String {
    lines(&[("cluster_enabled", "0".to_string())])
}

fn cluster_port(_: &SessionContext) -> String {
    lines(&[("cluster_enabled", "1".to_string())])
}

fn keyspace(context: &SessionContext) -> String {
    let is_serving =
        |group| context.groups.routes().is_none_or(|routes| routes.router.class_with(group).is_some());
    let mut sizes = context.front_ends.statistics().sizes(is_serving);
    let totals = [sum(context, |group| group.keys.get()), sum(context, |group| group.expiring.get())];
    sizes[0] = [0, 1].map(|at| totals[at].saturating_sub(sizes.iter().map(|size| size[at]).sum()));
    let used = sizes.iter().enumerate().filter(|(_, [keys, _])| 0 < *keys);
    used.map(|(at, [keys, expires])| format!("db{at}:keys={keys},expires={expires},avg_ttl=0\r\n")).collect()
}

/// `ROLE`: a leader lists its followers, and a follower names its leader.
pub(crate) fn role(session: &mut Session, context: &mut SessionContext) {
    compose(session, context, |context, out| {
        let view = &context.view;
        let (committed, applied) = (view.facts.committed.get() as i64, view.facts.applied.get() as i64);
        if context.is_master() {
            out.array(3);
            out.bulk(b"master");
            out.integer(committed);
            let followers = view.followers(context.now);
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
