"""Models and version histories on a cluster of four PBFT processes."""

import hashlib
import itertools
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
import redis
import safetensors.numpy
from binary import BINARY, needs_binary, processes
from local_cluster import free_ports

import quorate
from quorate import Model, ModelError
from quorate.redis import Redis

pytestmark = needs_binary

RULES = ["mean", "median", "trimmed-mean", "krum", "multi-krum", "geometric-median", "centered-clip", "bulyan"]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with processes(tmp_path_factory.mktemp("model"), "--protocol", "pbft", size=4) as running:
        yield list(running)


def push_all(model, round, vectors):
    with ThreadPoolExecutor(len(vectors)) as pool:
        list(pool.map(lambda worker: model.push(round, worker, vectors[worker]), range(len(vectors))))


def test_gradient_consensus_convergence(tmp_path):
    """Least squares with 7 honest workers and 2 attackers, through the death of a node."""
    random = np.random.default_rng(1)
    truth = random.normal(size=16)
    inputs = random.normal(size=(7, 64, 16))

    def gradients(weights):
        honest = [x.T @ (x @ (weights - truth)) / len(x) for x in inputs]
        return [*honest, -10 * np.mean(honest, axis=0), np.full(16, 1e6)]

    with processes(tmp_path, "--protocol", "pbft", size=4) as running:
        settings = {"workers": 9, "faulty": 2, "lr": 0.5}
        robust = Model.create(running, "robust", np.zeros(16), rule="trimmed-mean", nnm=True, **settings)
        naive = Model.create(running, "naive", np.zeros(16), rule="mean", **settings)
        for round in range(30):
            if round == 10:
                running[next(iter(running))].kill()
            for model in (robust, naive):
                push_all(model, round, gradients(model.params(round, timeout=60)[1]))

        version, weights = robust.params(30, timeout=60)
        assert version == 30 and np.abs(weights - truth).max() < 1e-3
        assert np.abs(naive.params(30, timeout=60)[1] - truth).max() > 1000
        last = robust.info(29)
        assert last["workers"] == list(range(9)) and np.argmax(last["distances"]) == 8
        for node in list(running)[1:]:
            assert Model(node, "robust").params()[1].tobytes() == weights.tobytes()


def test_causal_ordering_version_vectors(nodes):
    a, b, c = (Redis(nodes=[node], decode_responses=True, protocol=3).execute_command for node in nodes[:3])
    assert a("VERSION.PUBLISH", "net", "base", "a") == {"a": 1}
    with pytest.raises(redis.ResponseError, match="NOPARENT the parent 'left'"):
        c("VERSION.PUBLISH", "net", "early", "c", "PARENTS", 1, "left")
    assert a("VERSION.GET", "net", "early") is None

    assert a("VERSION.PUBLISH", "net", "left", "a", "PARENTS", 1, "base") == {"a": 2}
    assert b("VERSION.PUBLISH", "net", "right", "b", "PARENTS", 1, "base") == {"a": 1, "b": 1}
    assert c("VERSION.PUBLISH", "net", "early", "c", "PARENTS", 1, "left") == {"a": 2, "c": 1}
    assert b("VERSION.HEADS", "net") == ["right", "early"]
    assert b("VERSION.MERGE", "net", "all", "b", "DATA", "weights:5") == {"a": 2, "b": 2, "c": 1}

    ancestors = {"base": set(), "left": {"base"}, "right": {"base"}, "early": {"base", "left"}}
    ancestors["all"] = set(ancestors)
    for node in (a, b, c):
        assert node("VERSION.LIST", "net") == list(ancestors)
        assert node("VERSION.HEADS", "net") == ["all"]
        assert node("VERSION.GET", "net", "all")["parents"] == ["right", "early"]
    for first, second in itertools.product(ancestors, repeat=2):
        ordered = "before" if first in ancestors[second] else "after" if second in ancestors[first] else "concurrent"
        assert c("VERSION.COMPARE", "net", first, second) == ("equal" if first == second else ordered)


@pytest.mark.parametrize("rule", RULES)
def test_a_cluster_computes_the_bits_of_the_local_kernels(nodes, rule):
    x = np.random.default_rng(2).normal(size=(7, 5000)).astype(np.float32)
    method = {"nnm": rule in RULES[::2], "clip": 60.0 if rule == "centered-clip" else None}
    model = Model.create(nodes, rule, x[0], workers=7, faulty=1, rule=rule, **method)
    previous = None
    for round in range(2):
        push_all(model, round, x + round)
        previous = quorate.aggregate(x + round, rule, 1, previous=previous, **method)
        assert model.aggregate(round, timeout=60).tobytes() == previous.tobytes()


def test_a_million_coordinates(nodes):
    x = np.random.default_rng(3).normal(size=(3, 1_000_000)).astype(np.float32)
    model = Model.create(nodes, "large", x[0], workers=3, faulty=1, rule="median", lr=1)
    push_all(model, 0, x)
    expected = x[0] - np.median(x, axis=0)
    assert hashlib.sha256(model.params(1, timeout=60)[1]).digest() == hashlib.sha256(expected).digest()
    model.delete()


@pytest.mark.parametrize("options", [{"protocol": 2}, {"protocol": 3, "decode_responses": True}])
def test_named_tensors_pass_through_safetensors(nodes, tmp_path, options):
    host, port = nodes[0].split(":")
    client, key = redis.Redis(host, int(port), **options), f"named{options['protocol']}"
    init = {"weight": np.arange(6, dtype=np.float16).reshape(2, 3), "bias": np.ones(2), "scale": np.array(2.0)}
    safetensors.numpy.save_file(init, tmp_path / "in.safetensors")
    Model.load(client, key, tmp_path / "in.safetensors", workers=1, faulty=0, rule="mean", lr=0.5, deadline=1.5)

    model = Model(client, key)
    assert {"lr": 0.5, "deadline": 1.5, "rule": "mean", "nnm": False, "clip": None}.items() <= model.info().items()
    model.push(0, 0, init)
    assert model.aggregate(0, timeout=60)["weight"].shape == (2, 3)
    assert model.save(tmp_path / "out.safetensors") == 1
    saved = safetensors.numpy.load_file(tmp_path / "out.safetensors")
    assert saved.keys() == init.keys() and all(np.array_equal(saved[name], init[name] / 2) for name in init)


def test_one_array_keeps_its_shape_through_a_file(nodes, tmp_path):
    settings = {"workers": 1, "faulty": 0, "rule": "mean"}
    Model.create(nodes, "matrix", np.eye(3), **settings).save(tmp_path / "matrix.safetensors")
    assert np.array_equal(Model.load(nodes, "copy", tmp_path / "matrix.safetensors", **settings).params()[1], np.eye(3))
    (tmp_path / "text").write_text("no tensors")
    with pytest.raises(quorate.InvalidArgumentError, match="not a safetensors file"):
        Model.load(nodes, "text", tmp_path / "text", **settings)


def test_refusals_have_codes(nodes):
    settings = {"workers": 3, "faulty": 1, "rule": "median"}
    model = Model.create(nodes, "strict", np.zeros(2), **settings)
    model.push(0, 0, [1, 2])
    model.push(0, 0, [1, 2])
    for code, message, call in [
        ("CONFLICT", "worker 0", lambda: model.push(0, 0, [3, 4])),
        ("EARLY", "round 5", lambda: model.push(5, 1, [1, 2])),
        ("ERR", "NaN", lambda: model.push(0, 1, [1, np.nan])),
        ("ERR", "no such key", lambda: Model(nodes, "absent")),
        ("BUSYKEY", "exists", lambda: Model.create(nodes, "strict", [0], **settings)),
        ("ERR", r"2f \+ 3", lambda: Model.create(nodes, "few", [0], **settings | {"rule": "krum"})),
    ]:
        with pytest.raises(ModelError, match=message) as raised:
            call()
        assert raised.value.code == code
    with pytest.raises(quorate.InvalidArgumentError, match=r"shape \(3,\)"):
        model.push(0, 1, [1, 2, 3])
    with pytest.raises(TimeoutError, match="round 0 is still open"):
        model.aggregate(0, timeout=0.05)


def test_the_federated_example_resists_the_attack(tmp_path):
    pytest.importorskip("sklearn")
    pytest.importorskip("matplotlib")
    script = Path(__file__).parents[3] / "examples/federated/train.py"
    flags = ["--quorate", BINARY, "--base-port", str(free_ports()), "--rounds", "60"]
    environment = {**os.environ, "OPENBLAS_NUM_THREADS": "1"}
    run = subprocess.run(
        [sys.executable, script, *flags], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert run.returncode == 0 and "killed the primary" in run.stdout, run.stdout + run.stderr
    naive, robust = (float(score.split()[-1][:-1]) for score in run.stdout.splitlines()[-2].split(", "))
    assert naive < 30 and robust > 80
    assert (tmp_path / "accuracy.png").read_bytes().startswith(b"\x89PNG")
