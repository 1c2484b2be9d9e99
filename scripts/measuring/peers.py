"""Builds, starts and loads other systems. Each function that takes flags runs one case."""

import functools
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from local_cluster import LOOPBACK, Child, Sandbox, free_ports, sandbox, wait_for

from . import bench
from .clients import metrics
from .cluster import NODES
from .model import ROOT, MeasureError, Report, Setup, progress
from .tools import output_of

SOURCES, BUILT = ROOT / "benches/peers", ROOT / "target/peers"
AERON_VERSION = "1.51.0"
JVM_FLAGS = (
    "-XX:+UseSerialGC -Xms512m -Xmx1g -XX:-UsePerfData -Djava.net.preferIPv4Stack=true -Dagrona.disable.bounds.checks=true "
    "--add-opens java.base/jdk.internal.misc=ALL-UNNAMED --add-opens java.base/java.util.zip=ALL-UNNAMED"
)


class Load(NamedTuple):
    connections: int
    in_flight_each: int
    warm_up_seconds: int
    # Longer, because the JVM compiles its hot paths first.
    jvm_warm_up_seconds: int


LOADS = {"busy": Load(64, 16, 2, 10), "single": Load(1, 1, 1, 2)}
SECONDS = 3


def _benched(setup: Setup, run: Callable[[str], Report]) -> Report:
    reports = {}
    for name, load in LOADS.items():
        flags = f"-c {load.connections} -P {load.in_flight_each} --warm-up {load.warm_up_seconds}s -t {SECONDS}s"
        reports[name] = run(bench.shortened(flags) if setup.is_smoke else flags)
    return reports


def _driven(setup: Setup, generator: Child, everyone: list[Child], is_jvm: bool) -> Report:
    """Controls a load generator of benches/peers, and returns its results in the format of `quorate bench`."""
    reports = {}
    for name, load in LOADS.items():
        warm_up, seconds = (1, 1) if setup.is_smoke else (load.jvm_warm_up_seconds if is_jvm else load.warm_up_seconds, SECONDS)
        generator.tell(f"run {load.connections * load.in_flight_each} {warm_up} {seconds}")
        generator.expect("BEGIN")
        cpu_before = sum(child.cpu_seconds() for child in everyone)
        generator.expect("STOP")
        cpu_seconds = sum(child.cpu_seconds() for child in everyone) - cpu_before
        result = json.loads(generator.expect("END"))
        for child in everyone:
            child.check_alive()
        if not result["writes"]:
            raise generator.error("had no write acknowledged")
        reports[name] = {
            "achieved_per_s": result["writes"] / result["seconds"],
            "latency_us": {"p50": result["p50_us"], "p999": result["p999_us"]},
            "cpu_us_per_op": {"nodes": cpu_seconds * 1e6 / result["writes"], "load": 0},
            "errors": result["errors"],
        }
    return reports


def _version(program: Path) -> str:
    found = re.search(r"\d+\.\d+\.\d+", output_of(program, "--version"))
    if not found:
        raise MeasureError(f"`{program} --version` printed no version")
    return found[0]


def quorate(setup: Setup, flags: str) -> Report:
    return _benched(setup, lambda load: bench.local(setup, f"{flags} {bench.UNENCRYPTED} {load}"))


@functools.cache
def _build_dragonboat(go: Path) -> Path:
    progress("building the Dragonboat driver")
    output_of(go, "build", "-buildvcs=false", "-o", BUILT / "dragonboat-node", ".", cwd=SOURCES / "dragonboat")
    return BUILT / "dragonboat-node"


def dragonboat(setup: Setup, _flags: str) -> Report:
    program, port = _build_dragonboat(setup.tools["go"]), free_ports(NODES + 1)
    with sandbox(setup.data_dir) as box:
        nodes = []
        for node in range(1, NODES + 1):
            command = [program, "-id", node, "-nodes", NODES, "-base-port", port, "-dir", box.dir / str(node)]
            nodes.append(box.spawn(f"dragonboat-{node}", command, {"GOGC": "400"}))
        for child in nodes:
            child.expect("READY")
        return _driven(setup, nodes[0], nodes, is_jvm=False) | {"version": "v4"}


@functools.cache
def _build_aeron(mvn: Path, javac: Path) -> str:
    """Returns the class path."""
    progress("building the Aeron Cluster driver")
    jar, classes = BUILT / f"aeron-all-{AERON_VERSION}.jar", BUILT / "aeron"
    classes.mkdir(parents=True, exist_ok=True)
    if not jar.exists():
        output_of(mvn, "-q", "dependency:copy", f"-Dartifact=io.aeron:aeron-all:{AERON_VERSION}", f"-DoutputDirectory={BUILT}", cwd=BUILT)
    output_of(javac, "-cp", jar, "-d", classes, *sorted((SOURCES / "aeron").glob("*.java")))
    return f"{jar}:{classes}"


def aeron(setup: Setup, idle_strategy: str) -> Report:
    java = [setup.tools["java"], *JVM_FLAGS.split(), "-cp", _build_aeron(setup.tools["mvn"], setup.tools["javac"])]
    port = free_ports(100 * NODES)
    with sandbox(Path("/dev/shm")) as shared, sandbox(setup.data_dir) as box:
        nodes = [
            box.spawn(f"aeron-{node}", [*java, "Node", node, NODES, port, box.dir, shared.dir / str(node), idle_strategy])
            for node in range(NODES)
        ]
        for child in nodes:
            child.expect("READY", 120)
        client = box.spawn("aeron-client", [*java, "Client", NODES, port, shared.dir / "client", idle_strategy])
        client.expect("READY", 120)
        for child in nodes:
            child.expect("SESSION")
        return _driven(setup, client, [*nodes, client], is_jvm=True) | {"version": AERON_VERSION}


@contextmanager
def _etcd(setup: Setup) -> Iterator[Callable[[str], Report]]:
    """Starts a cluster, and yields a function that loads its leader."""
    base = free_ports(2 * NODES)
    ports = range(base, base + NODES)
    members = ",".join(f"n{port}=http://{LOOPBACK}:{port + NODES}" for port in ports)
    with sandbox(setup.data_dir) as box:
        nodes = []
        for port in ports:
            client, peer = f"http://{LOOPBACK}:{port}", f"http://{LOOPBACK}:{port + NODES}"
            flags = (
                f"--name n{port} --log-level error --initial-cluster {members} --listen-client-urls {client} "
                f"--advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            )
            nodes.append(box.spawn(f"etcd-{port}", [setup.tools["etcd"], "--data-dir", box.dir / str(port), *flags.split()]))

        def find_leader() -> int | None:
            for child in nodes:
                child.check_alive()
            leaders = [port for port in ports if metrics(port).get("etcd_server_is_leader")]
            return leaders[0] if leaders else None

        def run(load: str) -> Report:
            return bench.against(setup, box, f"etcd://{LOOPBACK}:{wait_for('a leader of etcd', find_leader)}", nodes, load)

        yield run


def etcd_with_flags(setup: Setup, flags: str) -> Report:
    with _etcd(setup) as run:
        return run(flags)


def etcd(setup: Setup, _flags: str) -> Report:
    with _etcd(setup) as run:
        return _benched(setup, run) | {"version": _version(setup.tools["etcd"])}


class Redis:
    """One server, without persistence unless `more_flags` turn it on."""

    def __init__(self, setup: Setup, box: Sandbox, *more_flags: object) -> None:
        program, self.port = setup.tools["redis-server"], free_ports(1)
        self.version, self.endpoint = _version(program), f"{LOOPBACK}:{self.port}"
        flags = ["--bind", LOOPBACK, "--port", self.port, "--dir", box.dir, "--save", "", "--appendonly", "no"]
        self.child = box.spawn("redis", [program, *flags, *more_flags])
        self.child.expect("Ready to accept connections")


def redis(setup: Setup, _flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        server = Redis(setup, box)
        return _benched(setup, lambda load: bench.against(setup, box, server.endpoint, [server.child], load)) | {"version": server.version}


def redis_with_flags(setup: Setup, flags: str) -> Report:
    with sandbox(setup.data_dir) as box:
        server = Redis(setup, box)
        return bench.against(setup, box, server.endpoint, [server.child], flags) | {"version": server.version}
