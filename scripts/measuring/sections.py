"""What is measured: the sections of docs/reference/performance.md, in the order in which they run."""

from dataclasses import replace

from . import (
    background,
    bench,
    capacity,
    flood,
    maintenance,
    memory,
    peers,
    scaling,
    search,
    soak,
    store,
    tables,
)
from .figures import Figure, field
from .model import Case, Report, Section
from .survey.section import SURVEY
from .tables import (
    CPU,
    P50,
    P999,
    RATE,
    Comparison,
    by_case,
    by_comparison,
    own,
    share,
    throughput,
)

PBFT = "--protocol pbft"
PBFT4 = f"{PBFT} --nodes 4 --native"
HONEYBADGER = "--protocol honeybadger"
MAC = "--set group.client_auth=mac"
BRIEF = "--warm-up 500ms -t 1500ms"
SHORT = "--warm-up 1s -t 2s"
LONG = "--warm-up 1s -t 3s"
# `{half}` in a case's flags is half of the throughput that this case reached in its first run.
FULL_LOAD = "writes"
PREVIOUS, REDIS, BENCHMARK = ("previous",), ("redis-server",), ("redis-benchmark",)
JAVA = ("java", "javac", "mvn")


def _megabytes_per_second(report: Report) -> float | None:
    return float(report["achieved_per_s"] * report["value_bytes"]) / 1e6 if "value_bytes" in report else None


def _sizes(protocol: str, title: str, sizes: list[int], flags: str = "") -> list[Case]:
    cases = [Case(f"{protocol}-{size}", f"{title}, {size} nodes", f"--protocol {protocol} --nodes {size} {flags}") for size in sizes]
    return [cases[0], *(replace(case, base=cases[0].name) for case in cases[1:])]


OVERVIEW = Section(
    "overview",
    [
        Case("writes", "Raft, 5 nodes, writes", "-t 3s"),
        Case("reads", "90 % reads", "--reads 90 -t 3s", "writes"),
        Case("half", "Writes at half load", "--rate {half} -t 5s"),
        Case("failover", "Leader killed", "--kill-leader-at 2s -t 5s"),
        Case("raft4", "Raft, 4 nodes, 16-byte values", "--nodes 4 -d 16 -t 2s"),
        Case("pbft4", "PBFT, 4 nodes, native client", f"{PBFT4} -d 16 -t 2s"),
        Case("pbft4-mac", "The same with MACs", f"{PBFT4} -d 16 -t 2s {MAC}"),
        Case("pbft4-redis", "The same with Redis clients", f"{PBFT} --nodes 4 -d 16 -t 2s"),
        Case("pbft16-redis", "PBFT, 16 nodes, Redis clients", f"{PBFT} --nodes 16 -t 4s"),
        Case("pbft20", "PBFT, 20 nodes, light load", f"{PBFT} --nodes 20 --native --rate 3500 -t 4s"),
        Case("pbft20-mac", "The same with MACs", f"{PBFT} --nodes 20 --native --rate 3500 -t 4s {MAC}"),
    ],
    throughput(),
    "--warm-up 2s",
)

# What `--only` can measure alone. On the page, other tables have the last two.
ROWS = {
    case.name: case
    for case in (
        *OVERVIEW.cases,
        Case("single", "One command in flight", "-c 1 -P 1 -t 3s"),
        Case("pbft16", "PBFT, 16 nodes, native client", f"{PBFT} --nodes 16 --native -t 4s"),
    )
}

PEERS = Section(
    "peers",
    [
        Case("raft", "Quorate, Raft", run=peers.quorate),
        Case("pbft", "Quorate, PBFT on 4 nodes", PBFT4, run=peers.quorate),
        Case("dragonboat", "Dragonboat {version}", "", "raft", peers.dragonboat, ("go",)),
        Case("aeron-yield", "Aeron Cluster {version}, yielding", "yield", "raft", peers.aeron, JAVA),
        Case("aeron-backoff", "Aeron Cluster {version}, backing off", "backoff", "raft", peers.aeron, JAVA),
        Case("etcd", "etcd {version}", "", "raft", peers.etcd, ("etcd",)),
        Case("redis", "Redis {version}, 1 node, no disk", "", "raft", peers.redis, REDIS),
    ],
    tables.PEERS,
)

# Long enough for a snapshot.
SUSTAINED = "-t 9s"
PBFT5 = f"{PBFT} --nodes 5 --native"
BARE, RELEASE = "The bare machine", "Release {version}"
LIMIT = RATE._replace(metric=field("limit_per_s"))
BASELINES = Section(
    "baselines",
    [
        Case("writes-previous", "", SUSTAINED, run=bench.previous_release, needs=PREVIOUS),
        Case("writes", "", f"{SUSTAINED} {bench.UNENCRYPTED}"),
        Case("reads", "", f"--reads 100 {bench.UNENCRYPTED}"),
        Case("reads-redis", "", "--reads 100", run=peers.redis_with_flags, needs=REDIS),
        Case("limit", "", "--limit"),
        Case("pbft-limit", "", f"{PBFT4} --limit"),
        Case("half", "", "--limit --rate {half}"),
        Case("pbft", "", f"{PBFT5} {SUSTAINED} {bench.UNENCRYPTED}"),
        Case("pbft-previous", "", f"{PBFT5} {SUSTAINED}", run=bench.previous_release, needs=PREVIOUS),
    ],
    by_comparison(
        Comparison("Writes/s", "limit", RATE, BARE, "limit", LIMIT),
        Comparison("Writes/s of PBFT", "pbft-limit", RATE, BARE, "pbft-limit", LIMIT),
        Comparison(
            "p99.9 at half load", "half", P999, f"{BARE} at that rate", "half", Figure(field("limit_latency_at_rate_us.p999", 1e-3), "ms")
        ),
        Comparison("Reads/s of existing keys", "reads", RATE, "Redis {version}, 1 node", "reads-redis"),
        Comparison("Writes/s", "writes", RATE, RELEASE, "writes-previous"),
        Comparison("CPU per write", "writes", CPU, RELEASE, "writes-previous"),
        Comparison("Writes/s of PBFT", "pbft", RATE, RELEASE, "pbft-previous"),
        Comparison("CPU per write of PBFT", "pbft", CPU, RELEASE, "pbft-previous"),
    ),
    LONG,
)

PROTOCOLS = Section(
    "protocols",
    [
        Case("raft", "Raft", "--nodes 3"),
        Case("multi-paxos", "Multi-Paxos", "--protocol multi-paxos --nodes 3", "raft"),
        Case("paxos", "Paxos", "--protocol paxos --nodes 3", "raft"),
        Case("pbft", "PBFT", f"{PBFT} --nodes 4", "raft"),
        Case("honeybadger", "HoneyBadger", f"{HONEYBADGER} --nodes 4", "raft"),
        Case("hierarchical", "Hierarchical, 4 regions of 3 nodes", "--regions 4 --across hierarchical", "raft"),
        Case("eventual", "Eventual", "--regions 3 --nodes 1 --across eventual", "raft"),
    ],
    throughput(),
    # The first write of a key costs more than later ones, so the warm-up must reach all keys.
    "--warm-up 3s -t 3s",
)

# HoneyBadger's defaults. With PBFT's, commands that only wait in a long queue would count as failed.
LONG_TIMEOUTS = "--set times.write_wait=10s --set times.answer_within=10s"
WAN = "--wan world --warm-up 4s -t 6s"
ASYNCHRONOUS = Section(
    "honeybadger",
    [
        Case("pbft", "PBFT, 65,536 in flight", f"{PBFT} --nodes 4 -P 1024 {LONG_TIMEOUTS}"),
        Case("honeybadger", "HoneyBadger, the same", f"{HONEYBADGER} --nodes 4 -P 1024", "pbft"),
        Case("wan-7", "HoneyBadger, 7 nodes on a WAN", f"{HONEYBADGER} --nodes 7 -P 512 {WAN}", once=True),
        Case("wan-16", "HoneyBadger, 16 nodes on a WAN", f"{HONEYBADGER} --nodes 16 -P 128 {WAN}", once=True),
    ],
    throughput(),
    "--warm-up 2s -t 4s",
)

CLUSTER_SIZE = Section(
    "cluster-size",
    _sizes("raft", "Raft", [5, 7, 9]) + _sizes("pbft", "PBFT", [4, 7, 10, 16], "--native --warm-up 2s"),
    throughput(),
    SHORT,
)

WRITTEN = Figure(_megabytes_per_second, "MB/s")
VALUE_SIZE = Section(
    "value-size",
    [
        Case("16", "16 bytes", "-d 16", "4k"),
        # The log reuses its segments only after the first snapshots.
        Case("4k", "4 KiB", "-d 4096 --warm-up 6s -t 6s"),
        Case("64k", "64 KiB, 64 in flight", "-d 65536 -P 1", "4k"),
        Case("1m", "1 MiB, 8 in flight, 100 keys", "-d 1048576 -c 8 -P 1 --keys 100 --warm-up 18s -t 12s", "4k"),
    ],
    throughput({"Values written": own(WRITTEN), tables.SHARE: share(WRITTEN)}),
    f"{SHORT} --keys 1000",
)

KEYS = Section(
    "keys",
    [
        Case("writes", "100,000 keys, writes"),
        Case("writes-10x", "1,000,000 keys, writes", "--keys 1000000", "writes"),
        Case("reads", "100,000 keys, 90 % reads", "--reads 90"),
        Case("reads-10x", "1,000,000 keys, 90 % reads", "--keys 1000000 --reads 90", "reads"),
    ],
    throughput({"Memory per node": own(Figure(field("memory_bytes_per_node", 1e-6), "MB"))}),
    # A virtual machine can stall while it gives back the gigabytes of the case before. The warm-up outlasts that.
    "--preload always --warm-up 4s -t 3s",
)

PER_KEY = Figure(field("bytes_per_key"), "bytes")
MEMORY = Section(
    "memory",
    [
        Case("quorate", "Quorate, one of 5 Raft nodes", "", "redis", memory.quorate, once=True),
        Case("redis", "Redis {version}", "", "", memory.redis, REDIS, once=True),
    ],
    by_case(
        "Server",
        {
            "Keys": own(Figure(field("keys"))),
            "Memory before": own(Figure(field("before_bytes", 1e-6), "MB")),
            "Memory after": own(Figure(field("after_bytes", 1e-6), "MB")),
            "Growth per key": own(PER_KEY),
            "Share of Redis's": share(PER_KEY),
        },
    ),
)

SECURITY = Section(
    "security",
    [
        Case("raft", "Raft", SUSTAINED),
        Case("tls", "Raft with TLS", f"--tls {SUSTAINED}", "raft"),
        Case("raft-pq", "Raft, post-quantum", f"--post-quantum {SUSTAINED}", "raft"),
        Case("pbft", "PBFT", PBFT4),
        Case("pbft-pq", "PBFT, post-quantum", f"{PBFT4} --post-quantum", "pbft"),
    ],
    throughput(),
    LONG,
)

QUOTAS = Section(
    "quotas",
    [
        Case("alone", "None", run=flood.alone),
        Case("limited", f"A flooder with a quota of {flood.RATE_PER_S:,}/s", "", "alone", flood.beside_limited),
        Case("unlimited", "A flooder without a quota", "", "alone", flood.beside_unlimited),
    ],
    by_case(
        "Other load",
        {
            "Writes/s of the client": own(RATE),
            "Share": share(RATE),
            "p50": own(P50),
            "p99.9": own(P999),
            "Writes/s of the flooder": own(Figure(field("flooder.achieved_per_s"))),
        },
    ),
)

ONE_READ = "--nodes 3 -c 1 -P 1 --reads 100 --keys 1000"
GROUPS = Section(
    "groups",
    [
        Case("one", "One group", "--nodes 3"),
        Case("busy", "16 busy groups", "--nodes 3 --groups 16", "one"),
        Case("idle", "10,000 idle groups beside one", "--nodes 3 --idle-groups 10000 --warm-up 65s", "one", once=True),
        Case("spread", "One group, any key at any node", "--nodes 3 --spread"),
        Case("strict", "The same with 16 partitions", "--nodes 3 --partitions 16 --spread", "spread"),
        Case("relaxed", "The same in relaxed order", "--nodes 3 --partitions 16 --spread --relaxed-order", "spread"),
        Case("read", "One linearizable read in flight", ONE_READ),
        Case("lease", "The same with a lease", f"{ONE_READ} --read-mode lease", "read"),
    ],
    throughput(),
    SHORT,
)

THREAD_CPU = Figure(field("thread_us"), "us")
THREADS = Section(
    "threads",
    [
        Case(
            f"{name}-{count}",
            f"{title}, {count}",
            f"{flags} --set placement.cores={count}",
            f"{name}-1" if count > 1 else "",
            scaling.leader_threads,
        )
        for name, title, flags in (("raft", "Raft", "--nodes 3"), ("pbft", "PBFT", PBFT4))
        for count in (1, 2, 4, 8)
    ],
    by_case(
        "Protocol, threads",
        {"Busiest thread": own(THREAD_CPU), "Share": share(THREAD_CPU), "Roles": scaling.usual_roles, "All threads": own(Figure(field("threads_us"), "us"))},
    ),
    "--warm-up 2s -t 3s",
)

NODE_CPU, SHARD_CPU = Figure(field("node_us"), "us"), Figure(field("shard_us"), "us")
SCALING = Section(
    "scaling",
    [
        Case(f"{nodes}x{shards}", f"{nodes}, {shards}", f"--nodes {nodes} --shards {shards}", base, run=scaling.busiest, once=True)
        for nodes, shards, base in [(3, 1, ""), (6, 1, "3x1"), (12, 1, "6x1"), (3, 2, "3x1"), (3, 4, "3x2")]
    ],
    by_case("Nodes, shards", {"Busiest node": own(NODE_CPU), "Busiest shard": own(SHARD_CPU), "Share": tables.share(SHARD_CPU)}),
)

RESIZE = Section(
    "resize",
    [Case("split", "3 Raft nodes with 1 GB of values, from 1 partition to 4", run=scaling.resize, once=True)],
    by_case("Resize", {"Duration": own(Figure(field("seconds"), "s")), "Longest wait of a write": own(Figure(field("wait_ms"), "ms"))}),
)

BATCHING = Section(
    "batching",
    [
        Case("default", "Default"),
        Case("no-pipelining", "No pipelining", "--no-pipelining", "default"),
        Case("no-batching", "No batching", "--no-batching", "default"),
        Case("region", "A regional network", "--wan region"),
        Case("region-no-pipelining", "The same without pipelining", "--wan region --no-pipelining", "region"),
    ],
    throughput(),
    BRIEF,
)

IO_URING = Section(
    "io-uring",
    [
        Case("default", "Default"),
        Case("busy-poll", "Busy polling", "--set io.busy_poll_us=50", "default"),
        Case("sqpoll", "A kernel thread takes requests", "--set io.sqpoll=true", "default"),
        Case("zero-copy", "Zero-copy sends", "--set io.zero_copy_bytes_min=32KiB", "default"),
        Case("epoll", "epoll in place of io_uring, in the nodes", "--set io.backend=epoll", "default"),
    ],
    throughput(),
    BRIEF,
)

ATTACKS = Section(
    "attacks",
    [
        Case(name, f"`{name}`", f"{PBFT4} {MAC} --attack {name}", run=bench.attacked, needs=("byzantine",), once=True)
        for name in ("silent", "slow", "equivocating", "flooding", "two-faced", "greedy")
    ]
    + [
        Case(
            "greedy16",
            "`greedy`, 5 of 16 nodes",
            f"--protocol pbft --nodes 16 --native {MAC} --attack greedy -t 18s",
            run=bench.attacked,
            needs=("byzantine",),
            once=True,
        )
    ],
    by_case(
        "Attack",
        {
            "Faulty actions": own(Figure(field("endured.lies"))),
            "Writes/s before": own(Figure(field("endured.calm_per_s"))),
            "Under attack": own(Figure(field("endured.attacked_per_s"))),
            "Share": own(Figure(field("endured.share", 100), "%")),
            "Longest pause": own(Figure(field("endured.pause_ms"), "ms")),
        },
    ),
    "-d 16 --warm-up 1s -t 9s",
)

WORKLOADS = Section(
    "workloads",
    [Case(name, f"`{name}`", f"--workload {name}", once=True) for name in ("ycsb-a", "ycsb-b", "ycsb-c", "ycsb-d", "ycsb-f")]
    + [Case("context", "`context`", "--workload context")],
    throughput({"CPU of the generator": own(Figure(field("cpu_us_per_op.load"), "us"))}),
    SHORT,
)

COLLECTION_COMMANDS = ("lpush", "sadd", "zadd")
COLLECTIONS = Section(
    "collections",
    [
        case
        for name in COLLECTION_COMMANDS
        for case in (
            Case(f"{name}-redis", f"`{name.upper()}` in Redis {{version}}", name, "", store.collection_in_redis, REDIS + BENCHMARK),
            Case(name, f"`{name.upper()}` in Quorate", name, f"{name}-redis", store.collection, BENCHMARK),
        )
    ],
    by_case("Command", {"CPU per command": own(CPU), "Share of Redis's": share(CPU)}),
)

TIME = Figure(field("seconds", 1e3), "ms", with_range=True)
LARGE = Section(
    "large",
    [
        Case("set-raft", "`SET` of 256 MiB, 3 Raft nodes", "raft", run=store.large_value, once=True),
        Case("set-pbft", "The same, 4 PBFT nodes", "pbft", run=store.large_value, once=True),
        Case("mset-raft", "`MSET` of 100,000 pairs, 3 Raft nodes", "raft", run=store.many_pairs, once=True),
        Case("mset-pbft", "The same, 4 PBFT nodes", "pbft", run=store.many_pairs, once=True),
        Case("round", "A model's round of 20 vectors of a million values, 4 PBFT nodes", "pbft", run=store.model_round),
        Case("round-bytes", "`SET` of the same 80 MB", "pbft", run=store.model_bytes),
    ],
    by_case("Operation", {"Time": own(TIME), "Longest write of another client": own(Figure(field("other_seconds_max", 1e3), "ms"))}),
)

MAINTENANCE = Section(
    "maintenance",
    [
        Case("snapshots", "", run=maintenance.snapshots, once=True),
        Case("witness", "", run=maintenance.witness, once=True),
    ],
    by_comparison(
        *(
            Comparison(title, case, Figure(field(ours, 1e-6), "MB"), reference, case, Figure(field(theirs, 1e-6), "MB"))
            for title, case, ours, reference, theirs in (
                ("A snapshot after 1 % of the keys changed", "snapshots", "delta_bytes", "A full snapshot", "full_bytes"),
                ("What a witness receives under load", "witness", "witness_bytes", "A follower", "follower_bytes"),
            )
        )
    ),
)

HALF_LOAD = "--rate {half} --warm-up 10s -t 15s"
BACKGROUND = Section(
    "background",
    [
        Case(FULL_LOAD, "Full load", once=True),
        Case("none", "None", HALF_LOAD, run=background.without),
        Case("checkpoints", "Checkpoints and garbage collection", HALF_LOAD, "none", background.checkpoints),
        Case("scrubbing", "Scrubbing too", HALF_LOAD, "none", background.scrubbing),
        Case("shipping", "A continuous backup too", HALF_LOAD, "none", background.shipping),
    ],
    lambda cases, runs: by_case(
        "Other work", {"Writes/s": own(RATE._replace(with_range=False)), "p50": own(P50), "p99.9": own(P999), "Share": share(P999), "CPU per write": own(CPU)}
    )(cases[1:], runs),
    LONG,
)

LIGHT_LOAD = "--rate 30000 -t 5s"
HEALING = Section(
    "healing",
    [
        Case("default", "Default", "--nodes 3"),
        Case("no-detection", "Without detection", "--nodes 3 --set detection.detector=off", "default"),
        Case("kill", "The leader dies", f"{LIGHT_LOAD} --fault kill@500ms", once=True),
        Case("slow-disk", "The leader's disk takes 100 ms per sync", f"{LIGHT_LOAD} --fault slow-disk=100ms@500ms", once=True),
    ],
    throughput(),
    SHORT,
)

SPARE = Section(
    "spare",
    [Case("spare", "3 Raft nodes with 100 MB of values", run=maintenance.spare, once=True)],
    by_case("Cluster", {"From `kill -9` until the spare votes": own(Figure(field("seconds"), "s"))}),
)

CAPACITY = Section("capacity", [Case("capacity", "", run=capacity.run, once=True)], capacity.table)

MEMORIES = Section("memories", [Case("memories", "", "million", run=search.run, needs=("vectors",), once=True)], search.table)
EMBEDDINGS = Section("embeddings", [Case("embeddings", "", "real", run=search.run, needs=("vectors", "initdb"), once=True)], search.table)

SOAK = Section("soak", [Case("soak", "", run=soak.run, once=True)], tables.soak)

SECTIONS = {
    section.name: section
    for section in (
        *(OVERVIEW, PEERS, BASELINES, PROTOCOLS, ASYNCHRONOUS, CLUSTER_SIZE, VALUE_SIZE, KEYS, MEMORY),
        *(WORKLOADS, SURVEY, COLLECTIONS, LARGE, CAPACITY, MEMORIES, EMBEDDINGS, MAINTENANCE, BACKGROUND, HEALING, SPARE),
        *(SECURITY, QUOTAS, GROUPS, THREADS, SCALING, RESIZE, BATCHING, IO_URING, ATTACKS, SOAK),
    )
}
