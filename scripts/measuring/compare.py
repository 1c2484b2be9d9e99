"""Runs the same load on Quorate and on other servers, in turns. Flags of `quorate bench` follow after `--`."""

import argparse
import os
import shlex
from functools import partial

from local_cluster import sandbox

from . import bench, peers
from .figures import Figure, field
from .model import Case, Report, Section, Setup
from .tables import own, throughput


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("rounds", type=int, help="runs per server")
    parser.add_argument("servers", nargs="*", default=[], type=_server, help="NAME=HOST:PORT[,HOST:PORT...], or `etcd` to start five nodes")


def _server(text: str) -> str:
    if text != "etcd" and "=" not in text:
        raise argparse.ArgumentTypeError(f"`{text}` is neither `etcd` nor NAME=HOST:PORT")
    return text


def _running(endpoints: str, setup: Setup, flags: str) -> Report:
    password = {name: value for name, value in os.environ.items() if name == "QUORATE_PASSWORD"}
    with sandbox(setup.data_dir) as box:
        return bench.finish(bench.start(box, setup.quorate, flags, "--endpoints", endpoints, env=password))


def sections(args: argparse.Namespace) -> list[Section]:
    flags = shlex.join(args.bench_flags)
    flags = bench.shortened(flags) if args.smoke else flags
    cases = [Case("quorate", "quorate", flags if "--tls" in args.bench_flags else f"{bench.UNENCRYPTED} {flags}")]
    for server in args.servers:
        name, _, endpoints = server.partition("=")
        run, needs = (peers.etcd_with_flags, ("etcd",)) if server == "etcd" else (partial(_running, endpoints), ())
        cases.append(Case(server, name, flags, "quorate", run, needs))
    return [Section("compare", cases, throughput({"p99": own(Figure(field("latency_us.p99", 1e-3), "ms"))}))]
