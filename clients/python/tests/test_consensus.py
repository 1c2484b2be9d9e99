"""Elections, replication and faults, on real nodes with real sockets and files."""

import asyncio
import contextlib
import itertools
from dataclasses import dataclass
from typing import Any

import pytest
from support import NEVER, NOT_COMMITTED, TIMES, Cluster, Journal, id_of, until

from quorate import (
    ConfigError,
    ConsensusConfig,
    ConsensusEngine,
    ConsensusProtocol,
    Context,
    IndeterminateError,
    LogEntry,
    NodeState,
    NotLeaderError,
    UnavailableError,
)


async def test_leader_election_single_candidate(cluster: Cluster) -> None:
    await cluster.plan(3)
    candidate, *voters = reversed(cluster.ids)
    node = await cluster.start_node(candidate)
    with pytest.raises(UnavailableError):
        await node.wait_for_leader(timeout=2)
    assert node.state is not NodeState.LEADER, "its own vote is no majority"

    # The others never time out, so there is one candidate.
    for voter in voters:
        await cluster.start_node(voter, election_timeout_ms=NEVER)
    assert await cluster.leader() is node
    assert node.voted_for == candidate
    assert candidate in [cluster.nodes[voter].voted_for for voter in voters]
    for voter in voters:
        assert cluster.nodes[voter].state is NodeState.FOLLOWER
        assert cluster.nodes[voter].current_term == node.current_term >= 1
        assert await cluster.nodes[voter].get_leader() == candidate


async def test_leader_election_split_vote(cluster: Cluster) -> None:
    await cluster.plan(4)
    a, b, c, d = cluster.ids
    # The test is the transport. It gives each of two candidates two of the four votes of term 5.
    votes = {a: b, b: a, c: a, d: b}
    for voter, candidate in votes.items():
        node = await cluster.start_node(voter, trusted_transport=True, election_timeout_ms=NEVER)
        assert await node.request_vote(candidate, 5, 0, 0) == (5, True)
    assert await cluster.nodes[c].request_vote(b, 5, 0, 0) == (5, False)
    assert await cluster.nodes[d].request_vote(a, 5, 0, 0) == (5, False)
    assert [await node.get_leader() for node in cluster.nodes.values()] == [None] * 4

    # The votes are durable, so term 5 can never have a leader.
    await cluster.stop_node(c)
    node = await cluster.start_node(c, trusted_transport=True, election_timeout_ms=NEVER)
    assert await node.request_vote(b, 5, 0, 0) == (5, False)
    assert node.voted_for == a

    # With their own links and timers, the nodes resolve the split in a later term.
    for voter in votes:
        await cluster.stop_node(voter)
    for voter in votes:
        await cluster.start_node(voter)
    entry = await cluster.commit("elected")
    assert entry.term > 5
    assert await cluster.state(entry.index) == ["elected"]
    assert [node.state for node in cluster.nodes.values()].count(NodeState.LEADER) == 1


async def test_log_replication_basic(cluster: Cluster) -> None:
    leader = await cluster.start(3)
    commands = [{"set": ["x", 1]}, "text", [1.5, None, True], 42]
    entries = [await leader.propose(command, f"client-{number}") for number, command in enumerate(commands)]
    assert [(entry.command, entry.client_id) for entry in entries] == [
        (command, f"client-{number}") for number, command in enumerate(commands)
    ]
    assert all(one.index < two.index and one.timestamp <= two.timestamp for one, two in itertools.pairwise(entries))
    assert await cluster.state(entries[-1].index) == commands
    for node in cluster.nodes.values():
        assert node.log == entries
        assert node.commit_index >= entries[-1].index

    follower = cluster.nodes[cluster.others(leader.node_id)[0]]
    with pytest.raises(NotLeaderError, match=id_of(leader)) as refusal:
        await follower.propose("refused", "client")
    assert refusal.value.leader == leader.node_id
    assert await follower.read() == commands


async def test_log_replication_with_follower_lag(cluster: Cluster) -> None:
    leader = await cluster.start(3, relayed=True, max_log_entries_per_append=7)
    await cluster.state((await leader.propose(0)).index)
    slow = cluster.nodes[cluster.others(leader.node_id)[0]]
    cluster.isolate([id_of(slow)])
    entries = [await leader.propose(number) for number in range(1, 60)]
    assert slow.last_applied < entries[0].index
    assert await slow.read_local() == [0]

    cluster.heal()
    assert await cluster.state(entries[-1].index) == list(range(60))
    assert slow.log == leader.log
    assert slow.get_metrics()["snapshot_index"] == 0, "it caught up from the log"


async def test_leader_failure_and_reelection(cluster: Cluster) -> None:
    old = await cluster.start(3, relayed=True)
    old_id, before = id_of(old), await old.propose("before")
    # Cut off first, so that the leader cannot hand over: the others see a crash.
    cluster.isolate([old_id])
    await cluster.stop_node(old_id)

    after = await cluster.commit("after")
    assert after.term > before.term and after.index > before.index
    assert await cluster.state(after.index) == ["before", "after"]

    cluster.heal()
    restarted = await cluster.start_node(old_id)
    assert await cluster.state(after.index) == ["before", "after"]
    assert restarted.current_term >= after.term


async def test_network_partition_minority_cannot_commit(cluster: Cluster) -> None:
    old = await cluster.start(5, relayed=True, request_timeout_ms=3000)
    before = await old.propose("before")
    await cluster.state(before.index)
    minority = [id_of(old), cluster.others(old.node_id)[0]]
    majority, commit_index = cluster.others(*minority), old.commit_index
    cluster.isolate(minority)

    proposal = asyncio.create_task(old.propose("lost"))
    await until(lambda: cluster.nodes[minority[1]].log[-1].command == "lost", "the entry to reach two of five nodes")
    for refused in await asyncio.gather(proposal, old.read(), return_exceptions=True):
        assert isinstance(refused, NOT_COMMITTED)
    assert [cluster.nodes[node_id].commit_index for node_id in minority] == [commit_index] * 2
    assert await cluster.state(before.index, minority) == ["before"]

    # The majority's log replaces the uncommitted entry.
    after = await cluster.commit("after", majority)
    cluster.heal()
    assert await cluster.state(after.index) == ["before", "after"]
    assert all(node.log == [before, after] for node in cluster.nodes.values())


async def test_network_partition_majority_continues(cluster: Cluster) -> None:
    old = await cluster.start(5, relayed=True)
    before = await old.propose(0)
    await cluster.state(before.index)
    minority = [id_of(old), cluster.others(old.node_id)[0]]
    majority = cluster.others(*minority)
    cluster.isolate(minority)

    entries = [await cluster.commit(number, majority) for number in range(1, 11)]
    assert entries[0].term > before.term
    for node_id in majority:
        assert await cluster.nodes[node_id].read() == list(range(11))
    assert await cluster.state(before.index, minority) == [0]

    cluster.heal()
    assert await cluster.state(entries[-1].index) == list(range(11))
    await cluster.leader()


def accused(node: ConsensusEngine) -> list[tuple[str, str]]:
    return [(fault["node_id"], fault["kind"]) for fault in node.get_metrics()["byzantine_nodes"]]


async def test_byzantine_node_detection(cluster: Cluster) -> None:
    options: dict[str, Any] = {"protocol": ConsensusProtocol.PBFT, "byzantine_tolerance": True, "cluster_size": 4}
    await cluster.plan(4, **options)
    faulty, one, two, three = cluster.ids
    correct, twin_address, nowhere = [one, two, three], cluster.id(8), cluster.id(9)

    # Two engines share the primary's id and key, and each reaches only some backups. So the primary equivocates.
    config = ConsensusConfig(**options, **TIMES, listen=twin_address, peer_addresses={one: nowhere})
    async with ConsensusEngine(config, Journal) as twin:
        await twin.start_node(faulty, correct)
        primary = await cluster.start_node(faulty, peer_addresses={two: nowhere, three: nowhere})
        nodes = [await cluster.start_node(one)]
        nodes += [await cluster.start_node(node_id, peer_addresses={faulty: twin_address}) for node_id in (two, three)]
        await until(lambda: all(len(node.get_metrics()["connected_peers"]) == 3 for node in nodes), "all links")
        assert [accused(node) for node in nodes] == [[]] * 3

        proposals = [asyncio.create_task(primary.propose("left")), asyncio.create_task(twin.propose("right"))]
        proof = (faulty, "two-proposals")
        await until(lambda: all(proof in accused(node) for node in nodes), "every correct node to hold a proof")
        # The twins then leave the view with different logs, which can prove the same node faulty once more.
        assert {found for node in nodes for found in accused(node)} <= {proof, (faulty, "two-view-changes")}
    await cluster.stop_node(faulty)
    acknowledged = [
        entry for entry in await asyncio.gather(*proposals, return_exceptions=True) if isinstance(entry, LogEntry)
    ]

    # The correct nodes replace the primary, and agree on one log.
    last = await cluster.commit("last", correct)
    assert (await cluster.leader(correct)).current_term > 0
    assert {entry.command for entry in acknowledged} <= set(await cluster.state(last.index, correct))


class Corrupt(Journal):
    """The machine of a Byzantine node: it executes other commands than those that were agreed."""

    def apply(self, command: Any, context: Context) -> int:
        return super().apply("forged", context)


async def test_pbft_3f_plus_1_tolerance(cluster: Cluster) -> None:
    options: dict[str, Any] = {"protocol": ConsensusProtocol.PBFT, "byzantine_tolerance": True}
    for size, faulty in [(3, 1), (6, 2)]:
        with pytest.raises(ConfigError, match=str(3 * faulty + 1)):
            ConsensusConfig(cluster_size=size, max_byzantine_nodes=faulty, **options)

    # One of four nodes computes a wrong state. The others are not affected.
    await cluster.plan(4, request_timeout_ms=3000, **options)
    *correct, faulty_id = cluster.ids
    for node_id in cluster.ids:
        await cluster.start_node(node_id, Corrupt if node_id == faulty_id else Journal)
    assert await cluster.state((await cluster.commit("four", correct)).index, correct) == ["four"]

    # 2f + 1 nodes are a quorum, and 2f are none.
    await cluster.stop_node(faulty_id)
    entry = await cluster.commit("three")
    assert await cluster.state(entry.index) == ["four", "three"]
    primary = await cluster.leader()
    backup = cluster.others(primary.node_id)[0]
    await cluster.stop_node(backup)
    with pytest.raises(NOT_COMMITTED):
        await primary.propose("two")
    assert await cluster.state(entry.index) == ["four", "three"]

    await cluster.start_node(backup)
    while True:
        with contextlib.suppress(IndeterminateError):
            entry = await cluster.commit("three again")
            break
    state = await cluster.state(entry.index)
    assert state[:2] == ["four", "three"] and state[-1] == "three again"


async def test_snapshot_compaction(cluster: Cluster) -> None:
    leader = await cluster.start(3, snapshot_threshold=50)
    absent = cluster.others(leader.node_id)[0]
    await cluster.stop_node(absent)
    entries = [await leader.propose(number) for number in range(180)]

    # The threshold triggers snapshots, and they replace the beginning of the log.
    await until(lambda: leader.get_metrics()["snapshot_index"] > entries[99].index, "automatic snapshots")
    assert all(entry.index > entries[99].index for entry in leader.log)
    snapshot = await leader.create_snapshot()
    assert isinstance(snapshot, bytes) and snapshot
    assert leader.log == []
    assert leader.get_metrics()["snapshot_index"] >= entries[-1].index

    # A node that missed everything reaches the same state, and so does one that restarts from its snapshot.
    await cluster.start_node(absent)
    assert await cluster.state(entries[-1].index) == list(range(180))
    restored = []

    class Restored(Journal):
        def restore(self, snapshot: list[Any]) -> None:
            restored.append(len(snapshot))
            super().restore(snapshot)

    leader_id = id_of(leader)
    await cluster.stop_node(leader_id)
    await cluster.start_node(leader_id, Restored)
    assert await cluster.state((await cluster.commit(180)).index) == list(range(181))
    assert 180 in restored


async def test_membership_change_joint_consensus(cluster: Cluster) -> None:
    leader = await cluster.start(3)
    old_ids, new_id = list(cluster.ids), cluster.id(3)
    await leader.propose(0)
    await cluster.start_node(new_id, join=True)
    written = [0]

    async def write_until(change: asyncio.Task[bool]) -> bool:
        while not change.done():
            written.append((await leader.propose(len(written))).command)
        return change.result()

    # Writes go on during the change. A new voter takes three configurations: learner, joint and final.
    epoch = leader.get_metrics()["epoch"]
    assert await write_until(asyncio.create_task(leader.add_node(new_id))) is True
    assert await leader.add_node(new_id) is False
    metrics = leader.get_metrics()
    assert (sorted(metrics["members"]), metrics["joint"], metrics["epoch"]) == ([*old_ids, new_id], False, epoch + 3)

    # The leader removes itself, through a joint and a final configuration.
    removed = id_of(leader)
    assert await leader.remove_node(removed) is True
    await cluster.stop_node(removed)
    written.append((await cluster.commit("removed")).command)
    leader = await cluster.leader()
    metrics = leader.get_metrics()
    assert (sorted(metrics["members"]), metrics["joint"], metrics["epoch"]) == (sorted(cluster.nodes), False, epoch + 5)
    assert await leader.remove_node(removed) is False

    # One original node and the new one are a majority now, as they were in no earlier configuration.
    await cluster.stop_node(cluster.others(new_id, leader.node_id)[0])
    entry = await cluster.commit("two of three")
    assert new_id in cluster.nodes
    assert await cluster.state(entry.index) == [*written, "two of three"]


@dataclass
class Operation:
    """An append or a read of the journal, between two ticks of a logical clock."""

    start: int
    end: int
    length: int
    command: str | None


async def test_concurrent_proposals_linearizability(cluster: Cluster) -> None:
    old = await cluster.start(3, relayed=True, forward_proposals=True, request_timeout_ms=2000)
    clock, history, unknown = itertools.count(), list[Operation](), set[str]()
    nodes, is_done = list(cluster.nodes.values()), False

    async def client(number: int) -> None:
        for step in itertools.takewhile(lambda _: not is_done, itertools.count()):
            node, start = nodes[(number + step // 10) % 3], next(clock)
            command = f"{number}:{step}" if step % 3 else None
            try:
                length = (await node.execute(command, str(number)))[1] if command else await node.read("length")
                history.append(Operation(start, next(clock), length, command))
            except IndeterminateError:
                unknown.add(command or "")
            except NotLeaderError, UnavailableError:
                await asyncio.sleep(0.02)

    async def progress(count: int) -> None:
        goal = len(history) + count
        await until(lambda: len(history) >= goal, f"{goal} operations")

    clients = [asyncio.create_task(client(number)) for number in range(12)]
    try:
        await progress(200)
        cluster.isolate([id_of(old)])
        await cluster.leader(cluster.others(old.node_id))
        await progress(50)
        cluster.heal()
        await progress(200)
    finally:
        is_done = True
        await asyncio.gather(*clients)
    journal = await cluster.state((await cluster.commit("end")).index)

    # The journal is the only possible order. It holds each acknowledged command once, at the position of its result.
    appended = {operation.command: operation.length for operation in history if operation.command}
    assert len(set(journal)) == len(journal)
    assert all(journal[length - 1] == command for command, length in appended.items())
    assert set(journal) <= appended.keys() | unknown | {"end"}
    # That order respects real time: an operation sees all that ended before it began, and nothing that began after it.
    for earlier, later in itertools.permutations(history, 2):
        if earlier.end < later.start:
            assert earlier.length + bool(later.command) <= later.length, (earlier, later)
    assert any(one.start < two.start < one.end for one, two in itertools.permutations(history, 2))
