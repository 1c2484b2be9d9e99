"""Tests of scripts/measure. The environment variable QUORATE names the binary."""

import json
import os
import subprocess
import sys
import tempfile
import unittest
from contextlib import closing
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "scripts"))

from local_cluster import LaunchError, sandbox
from measuring import adapt, bench, detection, growth, page, protocols, scaling
from measuring.cluster import Cluster
from measuring.ledger import BATCH, REFUSED, EventualLedger, Ledger, TransactionLedger
from measuring.model import Report, Runs, Setup
from measuring.sections import SECTIONS
from measuring.soak_cluster import SMALL_SEGMENTS, state_of
from measuring.soak_operator import Operator
from measuring.soak_verdict import violations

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
        self.assertRegex(done.stdout, r"(?s)hit rate 100 %.*Measured with Quorate .*Hardware: ")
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

    def test_a_share_is_the_ratio_of_the_figures_beside_it(self) -> None:
        section = SECTIONS["security"]
        runs = {name: [peer(rate, 1)["busy"] for rate in rates] for name, rates in (("raft", (100, 200, 400)), ("tls", (90, 100, 360)))}
        table = section.render(section.cases[:2], runs)
        self.assertRegex(table, r"Raft \|.* 200 \(100 to 400\) .*\n.* 100 \(90 to 360\) \| 50 % \(50 to 90\)")

    def test_a_run_with_spread_is_compared_only_with_another(self) -> None:
        for section in SECTIONS.values():
            spreads = {case.name: "--spread" in case.flags for case in section.cases}
            for case in section.cases:
                self.assertEqual(spreads[case.name], spreads[case.base or case.name], f"{section.name}: {case.name}")

    def test_only_flags_with_their_default_value_leave_a_row(self) -> None:
        self.assertEqual(page.without_defaults("-t 2s --nodes 3 --warm-up 1s5", "--warm-up 1s -t 2s"), "--nodes 3 --warm-up 1s5")

    def test_the_threads_table_has_the_leaders_busiest_thread(self) -> None:
        def run(**threads: float) -> list[Report]:
            leader = {"role": "leader", "threads": [{"roles": roles, "cpu_us_per_op": us} for roles, us in threads.items()]}
            report = {"achieved_per_s": 1, "by_node": [{"role": "follower", "threads": [{"roles": "log", "cpu_us_per_op": 9}]}, leader]}
            with mock.patch.object(bench, "local", return_value=report):
                return [scaling.leader_threads(mock.Mock(), "")]

        section = SECTIONS["threads"]
        table = section.render(section.cases[:2], {"raft-1": run(rx=4), "raft-2": run(take=2, store=3)})
        self.assertIn("| Raft, 1 | 4 us |  | all | 4 us |\n| Raft, 2 | 3 us | 75 % | store | 5 us |\n", table)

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
        self.assertRegex(done.stdout, r"Dragonboat .* 3.33 \(2 to 4\) .* p50, p99.9, p50 with one in flight")
        self.assertRegex(done.stdout, r"etcd .* not measured: needs etcd")
        self.assertRegex(done.stdout, r"Redis.* \| 0.312 \|.* throughput .*1 of 2 runs failed")
        labels = list(ElementTree.parse(self.dir / "peers.svg").getroot().itertext())
        self.assertTrue({"Dragonboat", "75", "0.4 ms"} <= set(labels) and "etcd" not in labels, labels)


class Suites(unittest.TestCase):
    def replay(self, section: str, runs: Runs, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Renders given results."""
        result = {"runs": runs, "rounds": 1, "is_smoke": False, "build": "commit 1", "host": HOST}
        saved = Path(self.enterContext(tempfile.TemporaryDirectory()), "results.json")
        saved.write_text(json.dumps({"format": "quorate measurements 1", "sections": {section: result}}))
        return subprocess.run([ROOT / "scripts/measure", *arguments, "--load", saved], capture_output=True, text=True, check=False)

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
        self.assertRegex(self.replay("plan-accuracy", runs, "plan-accuracy", "--rounds", "3").stdout, r"(?s)\| -25 % \|.* 25 % at worst.*2 of 3")

    def test_a_protocol_stalls_if_nothing_succeeds_after_the_first_second(self) -> None:
        for last_ms, cell in ((900, "stalls"), (1000, "50, 2 ms")):
            report = peer(50, 2000)["busy"] | {"recovery_ms": 170, "last_success_ms": last_ms}
            runs = {f"raft, {condition}": [report] for condition in protocols.CONDITIONS}
            done = self.replay("compare-protocols", runs, "compare-protocols", "quorate", "--protocol", "raft", "2")
            self.assertIn(f"| 170 ms | 50, 2 ms | 50, 2 ms | {cell} |", done.stdout)

    def test_offline_tables_are_measured_or_name_what_they_need(self) -> None:
        done = measure("offline", "--only", "detectors", "accuracy", "--smoke")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertRegex(done.stdout, r"(?s)## detectors\n.*cusum.*## accuracy\n\nnot measured: needs the Python package")

    def test_a_family_of_the_survey_is_timed_beside_redis(self) -> None:
        done = measure("--smoke", "--rounds", "1", "--only", "survey-lists")
        self.assertRegex(done.stdout, r"\| Lists \| \d+ \| [\d.]+ \| [\d.]+ \| [\d.]+ \|", done.stderr)

    def test_the_survey_misses_its_target_with_one_item_that_grows_or_costs_far_more(self) -> None:
        def item(small: float, large: float, redis_large: float) -> Report:
            return {"small": {"quorate": small, "redis": 1}, "large": {"quorate": large, "redis": redis_large}}

        items = {"slow": item(4, 4, 1), "linear": item(2, 200, 100), "costly": item(9, 1, 1), "growing": item(0.2, 2, 1)}
        missed = SECTIONS["survey"].missed({"family": [{"items": items}]})
        self.assertEqual([line.split()[1] for line in missed], ["costly", "growing"])

    def test_a_running_server_gets_the_same_load(self) -> None:
        setup = Setup(Path(os.environ["QUORATE"]), {}, Path(tempfile.gettempdir()), is_smoke=True, soak_minutes=1)
        with sandbox(setup.data_dir) as box:
            cluster = Cluster(setup, box, SMALL_SEGMENTS, size=1)
            done = measure("compare", "1", f"other={cluster.leader().endpoint}", "--smoke", "--", "--rate", "100", "--keys", "1")
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertRegex(done.stdout, r"\| quorate \| `--set peer.encrypt=false (--rate 100 .*`) .*\n\| other \| `\1 ")
            with closing(cluster.connect(cluster.leader())) as client:
                self.assertEqual(client.call("DBSIZE"), 1)


class Soak(unittest.TestCase):
    def setUp(self) -> None:
        self.enterContext(mock.patch("sys.stderr"))

    def test_a_lost_torn_or_refused_write_is_found(self) -> None:
        setup = Setup(Path(os.environ["QUORATE"]), {}, Path(tempfile.gettempdir()), is_smoke=True, soak_minutes=1)
        with sandbox(setup.data_dir) as box:
            cluster = Cluster(setup, box, SMALL_SEGMENTS, size=1)
            last = 2 * BATCH - 1
            missed, torn = "a read missed an acknowledged write", "a read saw part of a transaction"
            cases = [
                (Ledger("a"), ("SETRANGE", "ledger:a:0", last, b"\0"), 1, [missed]),
                (TransactionLedger("t"), ("SETRANGE", "ledger:t:0{b}", last, b"\0"), 0, [torn]),
                (EventualLedger("e"), ("SREM", "ledger:e:0", last), 1, []),
            ]
            with closing(cluster.connect(cluster.leader())) as client:
                for ledger, damage, lost, problems in cases:
                    ledger.write_batch(client)
                    earlier = ledger.so_far()
                    ledger.write_batch(client)
                    self.assertEqual((ledger.acknowledged(), ledger.lost(client), ledger.problems), (2 * BATCH, 0, {}))
                    digest, _ = state_of(client)
                    client.call(*damage)
                    self.assertNotEqual(state_of(client)[0], digest)
                    ledger.write_batch(client)
                    self.assertEqual((ledger.lost(client), list(ledger.problems)), (lost, problems))
                    earlier.outcomes[0] = REFUSED
                    self.assertEqual(earlier.lost(client), 0)
                    self.assertIn("a refused write has run", ledger.problems)

    def test_the_operator_repeats_a_command_only_after_a_fault_and_only_once(self) -> None:
        for fault, attempts in ((None, 1), (mock.Mock(), 2)):
            cluster = mock.MagicMock()
            command = cluster.box.spawn.return_value
            command.process.poll.return_value, command.process.returncode, command.error = None, 5, LaunchError
            with mock.patch("time.sleep"), self.assertRaisesRegex(LaunchError, "could not resize"):
                Operator(cluster, []).take_turn(fault)
            self.assertEqual(cluster.box.spawn.call_count, attempts)

    def test_a_leak_is_growth_but_a_sawtooth_or_one_more_segment_is_not(self) -> None:
        def grows(megabytes: list[int]) -> bool:
            return growth.keeps_growing(growth.late_medians([(minute / 60, size * MB) for minute, size in enumerate(megabytes)]))

        self.assertTrue(grows([150 + 2 * minute for minute in range(60)]))
        self.assertTrue(grows([150] * 50 + [400] * 10))
        self.assertFalse(grows([150 + 20 * (minute % 5) for minute in range(60)]))
        self.assertFalse(grows([400] * 45 + [464] * 15))
        self.assertFalse(grows([10 * min(minute, 25) for minute in range(60)]))

    def test_each_check_can_fail(self) -> None:
        flat, rising = {"late_medians": [100 * MB] * 3}, {"late_medians": [100 * MB, 120 * MB, 140 * MB]}
        node = {"id": 1, "lost": {"raft": 0}, "unexpired": 0, "digest": "a", "enforces_users": True, "memory": flat, "disk": flat}
        ledger = {"sent": 10, "acknowledged": 9, "gap_seconds_max": 1, "problems": {}}
        library, operation = {"begun": 10, "done": 9, "problems": {}}, {"done": 1, "disturbed": 1}
        restored = {"nodes": [node, node], "acknowledged": 1}
        report = {"alarms": [], "nodes": [node, node], "restored": restored, "shipped": restored, "faults": {"kill leader": 1, "pause leader": 1}}
        report |= {"ledgers": {"raft": ledger}, "libraries": {"RQ": library}, "operations": {"resize": operation}}
        report |= {"damaged": {"log": 1}, "cold_reads": 1, "backup_gaps": 0}
        self.assertEqual(violations(report), [])
        of_replica = [{"lost": {"raft": 1}}, {"unexpired": 1}, {"digest": "b"}, {"enforces_users": False}]
        problem = {"problems": {"a wrong answer": 1}}
        changes: list[Report] = [{"alarms": ["diverged"]}, {"faults": {"kill leader": 1}}, {"faults": {"pause leader": 1}}]
        changes += [{"nodes": [node, node | change]} for change in (*of_replica, {"memory": rising}, {"disk": rising})]
        for backup in ("restored", "shipped"):
            changes += [{backup: restored | {"nodes": [node, node | change]}} for change in of_replica]
            changes += [{backup: restored | {"acknowledged": 0}}]
        changes += [{"damaged": {"log": 0}}, {"cold_reads": 0}, {"backup_gaps": 1}]
        changes += [{"ledgers": {"raft": ledger | change}} for change in ({"sent": 0, "acknowledged": 0}, {"gap_seconds_max": 61}, problem)]
        changes += [{"libraries": {"RQ": library | change}} for change in ({"begun": 0, "done": 0}, problem)]
        changes += [{"operations": {"resize": operation | {count: 0}}} for count in operation]
        for change in changes:
            self.assertEqual(len(violations(report | change)), 1, change)


if __name__ == "__main__":
    unittest.main()
