"""The Python API: values, state machines, errors and the engine's life cycle."""

import asyncio
import dataclasses
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from local_cluster import free_ports
from support import NEVER, Cluster, Journal, id_of, until

import quorate
from quorate import ConsensusConfig, ConsensusEngine, ConsensusProtocol, Context, LogEntry, NodeState, _native


def test_the_defaults_and_the_protocols() -> None:
    config = ConsensusConfig()
    assert (config.protocol, config.cluster_size, config.election_timeout_ms) == (ConsensusProtocol.RAFT, 5, (150, 300))
    assert (config.heartbeat_interval_ms, config.max_log_entries_per_append) == (50, 100)
    assert (config.snapshot_threshold, config.byzantine_tolerance, config.max_byzantine_nodes) == (10000, False, 1)
    assert [protocol.value for protocol in ConsensusProtocol] == _native.PROTOCOLS


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"byzantine_tolerance": True}, "byzantine_tolerance"),
        ({"cluster_size": 0}, "cluster_size"),
        ({"cluster_size": -1}, "cluster_size is -1"),
        ({"cluster_size": "3"}, "cluster_size is '3'"),
        ({"election_timeout_ms": (300, 150)}, "election_timeout_ms"),
        ({"election_timeout_ms": 150}, "election_timeout_ms is 150"),
        ({"heartbeat_interval_ms": 500}, "heartbeat_interval_ms"),
        ({"protocol": "zab"}, "zab"),
    ],
)
def test_a_bad_configuration_names_its_setting(options: dict[str, Any], message: str) -> None:
    with pytest.raises(quorate.ConfigError, match=message):
        ConsensusConfig(**options)


async def test_commands_keep_their_type_and_objects_are_refused(cluster: Cluster) -> None:
    node = await cluster.start(1, machine=None)
    commands = [b"", b"\x00\xff", b"1", 1, "1", None, {"é": [2**70]}, b"1\r\t\n", b"\r\t\0", b"\r\t\1", "\ud800"]
    for command in commands:
        await node.propose(command)
    for invalid in [object(), {1, 2}, {1: "a"}, np.array([None]), [{1: b""}], float("nan")]:
        with pytest.raises((TypeError, ValueError)):
            await node.propose(invalid)
    with pytest.raises(quorate.InvalidArgumentError):
        await node.propose(bytes(64 << 20))
    assert [entry.command for entry in node.log] == commands


async def test_the_default_machine_is_a_map(cluster: Cluster) -> None:
    node = await cluster.start(1, machine=None)
    await node.propose({"op": "set", "key": "k", "value": [1]})
    assert (await node.execute({"op": "cas", "key": "k", "expected": [1], "value": 2}))[1] is True
    assert [await node.read(key) for key in ("k", b"k", {"key": "k"}, "absent")] == [2, 2, 2, None]
    floats = [number / 997 for number in range(1000)]
    await node.propose({"op": "set", "key": "floats", "value": floats})
    assert await node.read("floats") == floats


@quorate.register
@dataclasses.dataclass(frozen=True, slots=True)
class Update:
    step: np.int32
    tensors: dict[str, Any]


async def test_arrays_bytes_and_dataclasses_survive_the_log_and_a_snapshot(cluster: Cluster) -> None:
    node = await cluster.start(1)
    tensors = {"w": np.arange(6, dtype=np.float16).reshape(2, 3).T, "empty": np.ones((0, 2)), "nan": np.array(np.nan)}
    commands = [Update(np.int32(3), tensors), [{"a": b"\xff"}, np.float32(0.1), np.True_], {"$quorate": ["bytes", ""]}]
    for command in commands:
        await node.propose(command)
    await node.propose(dataclasses.make_dataclass("Unregistered", ["x"])(b"1"))
    await node.create_snapshot()
    await cluster.stop_node(cluster.ids[0])
    node = await cluster.start_node(cluster.ids[0])
    assert repr(await node.read()) == repr([*commands, {"x": b"1"}])


@pytest.mark.parametrize(
    "forged",
    [
        '["array","|O",[1],"AAAAAAAAAAA="]',
        '["array","<f4",[99999999999],""]',
        '["array","<f4",[0,1e99],""]',
        '["array","<M8[x]",null,"AAAAAAAAAAA="]',
        '["class","ConsensusConfig",{}]',
        '["class","Update",{}]',
        "7",
    ],
)
def test_a_forged_value_arrives_as_bytes(forged: str) -> None:
    data = f'{{"$quorate":{forged}}}\r\t\n'.encode()
    assert quorate._codec.decode(data) == data


async def test_the_default_machine_keeps_a_large_array_beside_models_and_versions(cluster: Cluster) -> None:
    node, weights = await cluster.start(1, machine=None), np.arange(5_000_000, dtype=np.float32)
    await node.propose({"op": "set", "key": "net", "value": weights})
    model = quorate.Model.create(node, "net", {"w": [1]}, workers=4, faulty=1, rule="meamed", arc=True, lr=1)
    for worker, value in enumerate([2, 2, 90]):
        model.push(0, worker, [value])
    with pytest.raises(TimeoutError):
        model.aggregate(0, timeout=0.01)
    assert (model.close(0), model.abandon(1), model.close(1), model.info()["arc"]) == (True, True, False, True)
    assert model.params() == (2, {"w": [-1]})
    history = quorate.Versions(node, "history")
    history.publish("a", "x")
    history.publish("b", "y")
    assert (history.compare("a", "b"), history.merge("c", "x", b"1")) == ("concurrent", {"x": 2, "y": 1})
    assert (history.heads(), history.names("a"), history.get("c")["parents"]) == (["c"], ["b", "c"], ["a", "b"])
    with pytest.raises(quorate.ModelError) as refusal:
        history.publish("d", "x")
    assert refusal.value.code == "FORK"
    assert np.array_equal(await node.read("net"), weights)


class Divider(Journal):
    def apply(self, command: Any, context: Context) -> Any:
        return [1 / command, context.index, context.timestamp]


async def test_an_exception_of_a_command_reaches_its_proposer_and_the_node_goes_on(cluster: Cluster) -> None:
    node = await cluster.start(1, machine=Divider)
    with pytest.raises(quorate.StateMachineError, match="ZeroDivisionError"):
        await node.propose(0)
    entry, result = await node.execute(4)
    assert result == [0.25, entry.index, entry.timestamp]


async def test_a_machine_that_cannot_take_a_snapshot_fails_its_node_and_not_the_process(cluster: Cluster) -> None:
    class Broken(Journal):
        def snapshot(self) -> Any:
            return {object()} if self.commands else []

    node = await cluster.start(1, machine=Broken)
    await node.propose("x")
    with pytest.raises(quorate.QuorateError):
        await node.create_snapshot()
    assert "snapshot raised TypeError" in await until(lambda: node.get_metrics()["failure"], "the node to fail")
    del cluster.nodes[cluster.ids[0]]


def test_a_state_machine_must_be_a_factory_of_complete_machines() -> None:
    invalid: list[Any] = [Journal(), dict]
    for machine, message in zip(invalid, ["pass the class Journal", "lacks apply, query"], strict=True):
        with pytest.raises(TypeError, match=message):
            ConsensusEngine(state_machine=machine)


async def test_the_life_cycle(tmp_path: Path) -> None:
    node_id = f"127.0.0.1:{free_ports()}"
    async with ConsensusEngine(ConsensusConfig(cluster_size=1, data_dir=tmp_path), Journal) as node:
        assert (node.state, node.current_term, node.voted_for, node.log) == (NodeState.FOLLOWER, 0, None, [])
        with pytest.raises(quorate.NotRunningError):
            await node.propose("early")
        for expected in (["run"], ["run", "run"]):
            await node.start_node(node_id, [])
            with pytest.raises(quorate.AlreadyRunningError):
                await node.start_node(node_id, [])
            assert await node.wait_for_leader() == node_id
            await node.propose("run")
            assert await node.read() == expected
            await node.stop()
    assert node.get_metrics()["running"] is False


async def test_proposals_keep_their_order_and_other_event_loops_may_call(cluster: Cluster) -> None:
    node = await cluster.start(1)
    await asyncio.gather(*(node.propose(number) for number in range(500)))
    cancelled = asyncio.create_task(node.read())
    await asyncio.sleep(0)
    cancelled.cancel()
    assert await asyncio.to_thread(asyncio.run, node.read()) == list(range(500))


async def test_a_trusted_transport_feeds_the_core(cluster: Cluster) -> None:
    await cluster.plan(3, trusted_transport=True, election_timeout_ms=NEVER)
    node, leader = await cluster.start_node(cluster.ids[0]), cluster.ids[1]
    entries = [LogEntry(1, 1, {"a": 1}, 1.5, "c"), LogEntry(1, 2, "b", 2.5, "c")]
    assert await node.append_entries(leader, 1, 5, 1, [], 0) == (1, False)
    assert await node.append_entries(leader, 1, 0, 0, entries, 1) == (1, True)
    assert (node.log, await node.get_leader()) == (entries, leader)
    assert await cluster.state(1) == [{"a": 1}]
    with pytest.raises(quorate.InvalidArgumentError, match="term is -1"):
        await node.request_vote(leader, -1, 0, 0)


async def test_a_node_with_its_own_links_refuses_votes_and_entries(cluster: Cluster) -> None:
    leader = await cluster.start(3)
    node, term = cluster.nodes[cluster.others(leader.node_id)[0]], leader.current_term
    assert await node.request_vote(id_of(leader), term + 5, 99, 99) == (term, False)
    assert await node.append_entries(id_of(leader), term + 5, 0, 0, [], 0) == (term, False)


def run(*arguments: str) -> str:
    path = os.pathsep.join([str(Path(__file__).parent), *sys.path])
    done = subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, "PYTHONPATH": path},
        stdout=subprocess.PIPE,
        check=True,
        timeout=90,
    )
    return done.stdout.decode()


def test_the_example() -> None:
    example = Path(__file__).parents[1] / "examples" / "three_nodes.py"
    assert len(example.read_text().splitlines()) <= 20
    assert "['green', 'green', 'green']" in run(str(example), str(free_ports()))


def test_the_example_with_a_poisoning_worker() -> None:
    printed = run(str(Path(__file__).parents[1] / "examples" / "poisoned_training.py"))
    mean, robust = map(int, re.findall(r"(\d+)%, with the same weights on 4", printed))
    assert mean < 50 and robust > 95


def test_a_program_exits_while_its_node_applies_commands() -> None:
    program = f"""
import asyncio, quorate, support
node = quorate.ConsensusEngine(quorate.ConsensusConfig(cluster_size=1), support.Journal)
async def main():
    await node.start_node("127.0.0.1:{free_ports()}", [])
    await node.wait_for_leader()
    await asyncio.wait([asyncio.create_task(node.propose(n)) for n in range(1000)], return_when="FIRST_COMPLETED")
asyncio.run(main())
print("done")
"""
    assert run("-c", program) == "done\n"
