"""A client within its quota, beside one that floods the same node."""

import time
from contextlib import closing

from local_cluster import Child, sandbox

from . import bench
from .cluster import Cluster
from .model import MeasureError, Report, Setup
from .tools import output_of

QUOTA_PER_S, RATE_PER_S = 20_000, 10_000


def _run(setup: Setup, flooder_quota: int | None) -> Report:
    """A quota of 0 is no quota. With None there is no flooder."""
    seconds = 1 if setup.is_smoke else 3
    with sandbox(setup.data_dir) as box:
        # The bench has no flag for a user name, but a client certificate logs its user in.
        cluster = Cluster(setup, box, "--tls --segment-bytes 4MiB")
        leader = cluster.leader()

        def load(user: str, quota: int, flags: str) -> Child:
            with closing(cluster.connect(leader)) as admin:
                admin.call("ACL", "SETUSER", user, "on", "~*", "+@all", f"commands-per-second={quota}")
            output_of(setup.quorate, "tls", "issue", "--dir", cluster.dir, "--user", user)
            files = [
                "--cacert",
                cluster.dir / "ca.crt",
                "--cert",
                cluster.dir / f"user-{user}.crt",
                "--key",
                cluster.dir / f"user-{user}.tls.key",
            ]
            return bench.start(box, setup.quorate, f"{flags} --endpoints rediss://{leader.endpoint}", *files, name=user)

        flooder = None
        if flooder_quota is not None:
            flooder = load("flooder", flooder_quota, f"--warm-up 1s -t {seconds + 6}s")
            # A quota allows a burst of one second's worth, which should be over before the other client begins.
            time.sleep(1)
        report = bench.finish(load("modest", QUOTA_PER_S, f"--rate {RATE_PER_S} -c 8 -P 128 --pipeline 4 --warm-up 500ms -t {seconds}s"))
        if flooder:
            if flooder.process.poll() is not None:
                raise flooder.error("ended before the other client did")
            report["flooder"] = bench.finish(flooder, (0, bench.MOST_FAILED))
            if flooder_quota and not any("QUOTA" in text for text, _ in report["flooder"].get("error_texts", [])):
                raise MeasureError(f"the flooder never reached its quota of {flooder_quota:,} commands/s; use an idle machine")
        return report


def alone(setup: Setup, _flags: str) -> Report:
    return _run(setup, None)


def beside_limited(setup: Setup, _flags: str) -> Report:
    return _run(setup, RATE_PER_S)


def beside_unlimited(setup: Setup, _flags: str) -> Report:
    return _run(setup, 0)
