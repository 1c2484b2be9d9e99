"""`quorate.aggregate` against an independent numpy implementation, and against ByzFL."""

import inspect
import textwrap
from unittest import mock

import numpy as np
import pytest
import reference

import quorate

RULES = ["mean", "median", "trimmed-mean", "krum", "multi-krum", "geometric-median", "centered-clip", "bulyan"]
BYZFL = reference.byzfl()


def gradients(seed, n=20, f=4, dimension=1001, offset=0.0):
    """Honest vectors of unequal spread, and f outliers at random positions."""
    random = np.random.default_rng(seed)
    x = random.normal(size=dimension) + random.normal(size=(n, dimension)) * random.uniform(0.5, 1.5, size=(n, 1))
    x[random.choice(n, f, replace=False)] *= -3
    return (x + offset).astype(np.float32)


def assert_close(actual, expected):
    assert actual.dtype == np.float32
    np.testing.assert_allclose(actual, expected, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("nnm", [False, True])
@pytest.mark.parametrize("rule", RULES)
def test_each_rule_agrees_with_numpy(rule, nnm):
    for seed, (n, f, clip) in enumerate([(20, 4, None), (7, 1, None), (23, 5, 40.0)]):
        x = gradients(seed, n, f)
        options = {"nnm": nnm, "clip": clip}
        if rule == "centered-clip":
            options |= {"clip": 40.0, "previous": x[0] / 2 if seed else None}
        assert_close(quorate.aggregate(x, rule, f, **options), reference.aggregate(x, rule, f, **options))


@pytest.mark.parametrize("rule", ["krum", "multi-krum", "geometric-median"])
def test_a_common_offset_does_not_change_the_choice(rule):
    x = gradients(5, offset=1000.0)
    np.testing.assert_allclose(quorate.aggregate(x, rule, 4), reference.aggregate(x, rule, 4), rtol=1e-6)


@pytest.mark.skipif(BYZFL is None, reason="pip install --no-deps byzfl scipy")
def test_the_rules_agree_with_byzfl_where_the_definitions_are_the_same():
    x = gradients(7)
    exact, previous = x.astype(np.float64), x[0] / 2
    assert_close(quorate.aggregate(x, "mean", 4), BYZFL.Average()(exact))
    assert_close(quorate.aggregate(x, "median", 4), BYZFL.Median()(exact))
    assert_close(quorate.aggregate(x, "trimmed-mean", 4), BYZFL.TrMean(4)(exact))
    assert_close(quorate.aggregate(x, "trimmed-mean", 4, nnm=True), BYZFL.TrMean(4)(BYZFL.NNM(4)(exact)))
    assert_close(quorate.aggregate(x, "median", 4, clip=40), BYZFL.Median()(BYZFL.Clipping(40.0)(exact.copy())))
    centered = BYZFL.CenteredClipping(tau=40.0)
    centered.m = previous.astype(np.float64)
    assert_close(quorate.aggregate(x, "centered-clip", 4, clip=40, previous=previous), centered(exact))
    # ByzFL stops after three steps by default, and its Krum scores one neighbour more than the paper's.
    assert_close(quorate.aggregate(x, "geometric-median", 4), BYZFL.GeometricMedian(nu=1e-9, T=500)(exact))
    assert_close(quorate.aggregate(x, "krum", 4), BYZFL.Krum(5)(exact))
    assert_close(quorate.aggregate(x, "multi-krum", 4), BYZFL.MultiKrum(4)(exact))


@pytest.mark.parametrize("rule", ["mda", "smea", "monna", "meamed", "caf"])
def test_each_further_rule_agrees_with_numpy(rule):
    for seed in range(12):
        x = gradients(seed, n=11, f=seed % 4, dimension=[3, 300][seed % 3 == 0])
        assert_close(quorate.aggregate(x, rule, 3), reference.aggregate(x, rule, 3))


@pytest.mark.skipif(BYZFL is None, reason="pip install --no-deps byzfl scipy")
@pytest.mark.parametrize("seed", range(4))
def test_the_further_rules_and_stages_agree_with_byzfl(seed):
    x = gradients(seed, n=13, f=seed)
    exact = x.astype(np.float64)
    assert_close(quorate.aggregate(x, "mda", 3), BYZFL.MDA(3)(exact))
    assert_close(quorate.aggregate(x, "monna", 3, trusted=5), BYZFL.MoNNA(3, 5)(exact))
    assert_close(quorate.aggregate(x, "meamed", 3), BYZFL.Meamed(3)(exact))
    clipped = BYZFL.ARC(3)(exact.copy())
    assert_close(quorate.aggregate(x, "mean", 3, arc=True), clipped.mean(axis=0))
    with mock.patch("numpy.random.permutation", lambda rows: rows[reference.shuffled(13, seed)]):
        expected = BYZFL.Median()(BYZFL.NNM(3)(BYZFL.Bucketing(2)(clipped)))
    assert_close(quorate.aggregate(x, "median", 3, arc=True, bucket=2, seed=seed, nnm=True), expected)
    for rule in ["smea", "caf"]:
        assert_close(quorate.aggregate(x[:8, :5], rule, 2), converged(rule.upper())(2)(exact[:8, :5]))
    # ByzFL takes one step of the power method from a random start, which is exact only in one dimension.
    assert_close(quorate.aggregate(x[:, :1], "smea", 3), BYZFL.SMEA(3)(exact[:, :1]))
    x[0, 0] = exact[0, 0] = 10
    assert quorate.aggregate(x[:, :1], "caf", 1) == pytest.approx(BYZFL.CAF(1)(exact[:, :1]), abs=0.1)


def converged(name):
    """ByzFL's rule without the documented differences: its power method converges, and CAF ignores removed vectors."""
    rule = getattr(BYZFL, name)
    source = textwrap.dedent(inspect.getsource(rule.__call__)).replace("max_iters=1", "max_iters=1000")
    source = source.replace("tau.max()", "tau[c > 0].max()")
    scope = dict(rule.__call__.__globals__)
    exec(source, scope)  # noqa: S102
    np.random.seed(0)
    return type(name, (rule,), {"__call__": scope["__call__"]})


@pytest.mark.parametrize("rule", RULES[1:])
def test_huge_values_do_no_harm(rule):
    x = gradients(8, f=0)
    x[:4] = np.finfo(np.float32).max * np.array([[1], [-1], [1], [0.5]], dtype=np.float32)
    result = quorate.aggregate(x, rule, 4, clip=50 if rule == "centered-clip" else None)
    assert np.linalg.norm(result - x[4:].mean(axis=0)) < np.linalg.norm(x[4:] - x[4:].mean(axis=0), axis=1).max()


def test_arrays_and_named_tensors_keep_their_form():
    x = gradients(9, n=5, f=1, dimension=8)
    flat = quorate.aggregate(x, "median", 1)
    assert np.array_equal(quorate.aggregate(x.reshape(5, 2, 4), "median", 1), flat.reshape(2, 4))
    assert np.array_equal(quorate.aggregate(np.asfortranarray(x, dtype=np.float64), "median", 1), flat)
    assert np.array_equal(quorate.aggregate(x.tolist(), "median", 1), flat)
    unaligned = np.frombuffer(b"." + x.astype("<f4").tobytes(), "<f4", offset=1).reshape(x.shape)
    for other in (unaligned, x.astype(">f4"), [np.asfortranarray(row.reshape(2, 4), "<f4") for row in x]):
        assert np.array_equal(quorate.aggregate(other, "median", 1).reshape(-1), flat)
    named = quorate.aggregate([{"w": row[2:].reshape(2, 3), "b": row[:2]} for row in x], "median", 1)
    assert np.array_equal(named["w"], flat[2:].reshape(2, 3)) and np.array_equal(named["b"], flat[:2])


@pytest.mark.parametrize(
    ("vectors", "rule", "f", "message"),
    [
        ([], "mean", 0, "no vectors"),
        ([[1.0]], "mean", -1, "f is -1"),
        ([[1.0]], "mode", 0, "trimmed-mean"),
        ([[1.0]] * 6, "bulyan", 1, r"4f \+ 3, which is 7"),
        ([[1.0], [1.0, 2.0]], "mean", 0, r"shape \(2,\)"),
        ([np.ones((2, 3), "<f4"), np.ones((3, 2), "<f4")], "mean", 0, r"shape \(3, 2\)"),
        ([[1.0], [np.nan]], "mean", 0, "NaN"),
        ([[1.0], [1e60]], "mean", 0, "inf"),
        ([["a"]], "mean", 0, "real numbers"),
        ([{"w": [1.0]}, {"v": [1.0]}], "mean", 0, r"\['w'\] are missing"),
        ([{"w": [1.0]}, {"w": [[1.0]]}], "mean", 0, "tensor 'w' has the shape"),
    ],
)
def test_bad_input_is_named(vectors, rule, f, message):
    with pytest.raises(quorate.InvalidArgumentError, match=message):
        quorate.aggregate(vectors, rule, f)
