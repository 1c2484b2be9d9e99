"""Tests of scripts/measure. The environment variable QUORATE names the binary."""

import json
import os
import subprocess
import sys
import tempfile
import unittest
from contextlib import closing
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "scripts"))

from local_cluster import sandbox
from measuring import adapt, detection, protocols, soak
from measuring.cluster import Cluster
from measuring.ledger import BATCH, Ledger
from measuring.model import Report, Runs, Setup

MB = 1_000_000
HOST = {"cores": 2, "cpu": "a CPU", "memory_bytes": 2**33, "kernel": "6.1"}


def marked(name: str, text: str = "") -> str:
    return f"<!-- scripts/measure: begin {name} -->\n\n{text}\n<!-- scripts/measure: end {name} -->\n"


def measure(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([ROOT / "scripts/measure", *arguments], capture_output=True, text=True, check=False)


def peer(rate: float, latency_us: float) -> Report:
    load = {"achieved_per_s": rate, "latency_us": {"p50": latency_us, "p999": latency_us}, "cpu_us_per_op": {"nodes": 1, "load": 1}}
    return {"busy": load, "single": load}


class Page(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.page, self.saved = self.dir / "page.md", self.dir / "results.json"

    def test_only_the_measured_section_is_replaced_and_saved_results_give_the_same_page(self) -> None:
        rest = f"Between.\n{marked('keys', 'Old keys.')}"
        self.page.write_text(f"Before.\n{marked('overview', 'Old.')}{rest}")
        done = measure("--smoke", "--rounds", "1", "--only", "reads", "--write", self.page, "--save", self.saved)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertRegex(done.stdout, r"(?s)hit rate 100 %.*commit.*Hardware: ")
        expected = f"Before.\n{marked('overview', done.stdout)}{rest}"
        self.assertEqual(self.page.read_text(), expected)
        self.page.write_text(f"Before.\n{marked('overview')}{rest}")
        self.assertEqual(measure("--load", self.saved, "--write", self.page).returncode, 0)
        self.assertEqual(self.page.read_text(), expected)

    def test_a_wrong_page_or_file_is_refused_before_anything_is_measured(self) -> None:
        self.page.write_text(marked("keys"))
        cases: list[tuple[list[str | Path], str]] = [
            (["--only", "soak", "--write", self.page], "begin soak"),
            (["--only", "keys", "--smoke", "--write"], "no smoke test"),
            (["--only", "reads", "--write"], "whole sections"),
            (["--only", "keys", "--save", self.page], "not written by --save"),
        ]
        for arguments, message in cases:
            done = measure(*arguments)
            self.assertEqual((done.returncode, done.stdout), (1, ""))
            self.assertIn(message, done.stderr)

    def test_the_peers_table_shows_wins_gaps_and_failures(self) -> None:
        runs = {
            "raft": [peer(100, 500), peer(400, 500)],
            "dragonboat": [peer(50, 400), peer(100, 400)],
            "etcd": [{"skipped": "etcd"}],
            "redis": [{"failure": "it crashed"}, peer(800, 600)],
        }
        result = {"runs": runs, "rounds": 2, "is_smoke": False, "date": "today", "seconds": 1, "build": "commit 1", "host": HOST}
        self.saved.write_text(json.dumps({"format": "quorate measurements 1", "sections": {"peers": result}}))
        self.page.write_text(marked("peers"))
        done = measure("--load", self.saved, "--write", self.page)
        self.assertEqual((done.returncode, done.stderr), (1, "measure: peers: redis: it crashed\n"))
        self.assertRegex(done.stdout, r"Dragonboat .* 3 \(2 to 4\) .* p50, p99.9, p50 with one in flight")
        self.assertRegex(done.stdout, r"etcd .* not measured: needs etcd")
        self.assertRegex(done.stdout, r"Redis.* \| 0.5 \|.* throughput .*1 of 2 runs failed")
        labels = list(ElementTree.parse(self.dir / "peers.svg").getroot().itertext())
        self.assertTrue({"Dragonboat", "75", "0.4 ms"} <= set(labels) and "etcd" not in labels, labels)


class Suites(unittest.TestCase):
    def replay(self, section: str, runs: Runs, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Renders given results, through the released name of a suite."""
        result = {"runs": runs, "rounds": 1, "is_smoke": False, "build": "commit 1", "host": HOST}
        saved = Path(self.enterContext(tempfile.TemporaryDirectory()), "results.json")
        saved.write_text(json.dumps({"format": "quorate measurements 1", "sections": {section: result}}))
        return subprocess.run([ROOT / "scripts" / script, *arguments, "--load", saved], capture_output=True, text=True, check=False)

    def test_a_missed_target_or_an_error_exits_with_7(self) -> None:
        for p50, errors, code, cells in ((300, 0, 0, "3 | yes"), (310, 0, 7, "3.1 | **no**"), (300, 1, 7, "3 | yes")):
            runs: Runs = {name: [{"latency_us": {"p50": 100}}] for name in ("raft", "raft-volatile", "pbft-volatile")}
            done = self.replay("lone", runs | {"pbft": [{"latency_us": {"p50": p50}, "errors": errors}]}, "aims", "lone")
            self.assertEqual(done.returncode, code, done.stderr)
            self.assertIn(f"| at most 3 | {cells} |", done.stdout)

    def test_the_oracle_takes_the_best_static_run_of_each_segment(self) -> None:
        latencies = dict.fromkeys(adapt.SITES.values(), (100, 300)) | {"Tokyo": (400, 20), "average": (10, 10), "trend": (50, 50)}
        runs = {name: [{"value": sum(ms) / 2, "parts": [{"value": one, "weight": 1} for one in ms]}] for name, ms in latencies.items()}
        self.assertIn("| Oracle | 60 | 30 % | 100 / 20 |", self.replay("step", runs, "adapt", "--only", "step").stdout)

    def test_only_a_correct_nodes_alarm_about_the_culprit_is_true(self) -> None:
        writes = [(at, 1 if at < 9000 else 500) for at in range(0, 20_000, 1000)]
        report = {"culprit": [2], "start_ms": 5000, "end_ms": 20_000, "convicted": [], "writes": writes}
        seen = [(1, [2], 1000), (2, [2], 5500), (2, [1], 6000), (1, [2], 7000), (1, [1, 2], 8000), (3, [1, 2], 8100), (1, [3], 21_000)]
        suspicions = [{"observer": by, "nodes": nodes, "from_ms": at, "to_ms": at + 500} for by, nodes, at in seen]
        self.assertEqual(detection.judge(report, suspicions), detection.Outcome(is_found=True, false_alarms=2, delay=2, lead=2))

    def test_the_planners_error_is_relative_to_the_median_run(self) -> None:
        runs = {"--nodes 3": [{"plan": {"predicted_per_s": 150, "band": {"per_s": [90, 250]}}, "achieved_per_s": rate} for rate in (100, 200, 900)]}
        self.assertRegex(self.replay("plan-accuracy", runs, "plan-accuracy", "--runs", "3").stdout, r"(?s)\| -25 % \|.* 25 % at worst.*2 of 3")

    def test_a_protocol_stalls_if_nothing_succeeds_after_the_first_second(self) -> None:
        for last_ms, cell in ((900, "stalls"), (1000, "50, 2 ms")):
            report = peer(50, 2000)["busy"] | {"recovery_ms": 170, "last_success_ms": last_ms}
            runs = {f"raft, {condition}": [report] for condition in protocols.CONDITIONS}
            done = self.replay("compare-protocols", runs, "compare-protocols", "quorate", "--protocol", "raft", "2")
            self.assertIn(f"| 170 ms | 50, 2 ms | 50, 2 ms | {cell} |", done.stdout)

    def test_a_running_server_gets_the_same_load(self) -> None:
        setup = Setup(Path(os.environ["QUORATE"]), {}, Path(tempfile.gettempdir()), is_smoke=True, soak_minutes=1)
        with sandbox(setup.data_dir) as box:
            cluster = Cluster(setup, box, soak.SMOKE_INIT, size=1)
            done = measure("compare", "1", f"other={cluster.leader().endpoint}", "--smoke", "--", "--rate", "100", "--keys", "1")
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertRegex(done.stdout, r"\| quorate \| (`--rate 100 .*`) .*\n\| other \| \1 ")
            with closing(cluster.connect(cluster.leader())) as client:
                self.assertEqual(client.call("DBSIZE"), 1)


class Soak(unittest.TestCase):
    def test_a_lost_write_is_found(self) -> None:
        setup = Setup(Path(os.environ["QUORATE"]), {}, Path(tempfile.gettempdir()), is_smoke=True, soak_minutes=1)
        with sandbox(setup.data_dir) as box:
            cluster, ledger = Cluster(setup, box, soak.SMOKE_INIT, size=1), Ledger("a")
            with closing(cluster.connect(cluster.leader())) as client:
                ledger.write_batch(client)
                ledger.write_batch(client)
                self.assertEqual((ledger.acknowledged.count(1), ledger.lost(client), ledger.stale_reads), (2 * BATCH, 0, 0))
                digest, _ = soak.state_of(client)
                client.call("SETRANGE", "ledger:a:0", 2 * BATCH - 1, b"\0")
                self.assertNotEqual(soak.state_of(client)[0], digest)
                ledger.write_batch(client)
                self.assertEqual((ledger.lost(client), ledger.stale_reads), (1, 1))

    def test_a_leak_is_growth_but_a_sawtooth_or_one_more_segment_is_not(self) -> None:
        def grows(megabytes: list[int]) -> bool:
            return soak.keeps_growing(soak.late_medians([(minute / 60, size * MB) for minute, size in enumerate(megabytes)]))

        self.assertTrue(grows([150 + 2 * minute for minute in range(60)]))
        self.assertTrue(grows([150] * 50 + [400] * 10))
        self.assertFalse(grows([150 + 20 * (minute % 5) for minute in range(60)]))
        self.assertFalse(grows([400] * 45 + [464] * 15))
        self.assertFalse(grows([10 * min(minute, 25) for minute in range(60)]))

    def test_each_check_can_fail(self) -> None:
        flat, rising = {"late_medians": [100 * MB] * 3}, {"late_medians": [100 * MB, 120 * MB, 140 * MB]}
        node = {"id": 1, "lost": 0, "unexpired": 0, "digest": "a", "memory": flat, "disk": flat}
        report = {"alarms": [], "nodes": [node, node], "stale_reads": 0, "sent": 10, "acknowledged": 9, "faults": {"kill leader": 1}}
        self.assertEqual(soak.violations(report), [])
        of_node: list[Report] = [{"lost": 1}, {"unexpired": 1}, {"digest": "b"}, {"memory": rising}, {"disk": rising}]
        of_run: list[Report] = [{"alarms": ["diverged"]}, {"stale_reads": 1}, {"acknowledged": 0}, {"faults": {}}]
        for change in of_run + [{"nodes": [node, node | change]} for change in of_node]:
            self.assertEqual(len(soak.violations(report | change)), 1, change)


if __name__ == "__main__":
    unittest.main()
