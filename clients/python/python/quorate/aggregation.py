"""Byzantine-robust aggregation in this process, with the kernels that the nodes use."""

from collections.abc import Iterable, Mapping
from typing import Any, overload

from numpy.typing import ArrayLike

from . import _native
from ._tensors import Layout, Tensors, Vector
from .errors import InvalidArgumentError


@overload
def aggregate(
    vectors: Iterable[ArrayLike],
    rule: str,
    f: int,
    *,
    nnm: bool = ...,
    clip: float | None = ...,
    previous: Tensors | None = ...,
    arc: bool = ...,
    bucket: int = ...,
    seed: int = ...,
    trusted: int = ...,
) -> Vector: ...
@overload
def aggregate(
    vectors: Iterable[Mapping[str, ArrayLike]],
    rule: str,
    f: int,
    *,
    nnm: bool = ...,
    clip: float | None = ...,
    previous: Tensors | None = ...,
    arc: bool = ...,
    bucket: int = ...,
    seed: int = ...,
    trusted: int = ...,
) -> dict[str, Vector]: ...
def aggregate(
    vectors: Iterable[Tensors],
    rule: str,
    f: int,
    *,
    nnm: bool = False,
    clip: float | None = None,
    previous: Tensors | None = None,
    arc: bool = False,
    bucket: int = 1,
    seed: int = 0,
    trusted: int = 0,
) -> Any:
    """Aggregates `vectors`, of which `f` may be arbitrary. The result has the bits that a cluster would compute.

    `vectors` is a matrix with one row per worker, a list of arrays of one shape, or a list of dicts of named tensors.
    The result has the form of one of them, in float32. `nnm` mixes each vector with its nearest neighbours first.
    `clip` limits each vector's norm; for "centered-clip" it is the radius around the `previous` aggregate.
    `arc` clips adaptively. `bucket` averages that many vectors each, shuffled by `seed`, for which a cluster takes the
    round. `trusted` is the index of the vector that "monna" trusts.
    """
    vectors = list(vectors)
    if not vectors:
        raise InvalidArgumentError("there are no vectors; pass at least one")
    if f < 0:
        raise InvalidArgumentError(f"f is {f}; pass the number of faulty vectors, which is at least 0")
    if min(bucket, seed, trusted) < 0:
        raise InvalidArgumentError(f"bucket, seed and trusted are {bucket, seed, trusted}; none may be negative")
    stages = (nnm, clip, arc, bucket, seed, trusted)
    layout = Layout.of(vectors[0])
    center = None if previous is None else layout.flatten(previous)
    return layout.unflatten(_native.aggregate(vectors, layout, rule, f, stages, center))
