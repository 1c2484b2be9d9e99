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
) -> dict[str, Vector]: ...
def aggregate(
    vectors: Iterable[Tensors],
    rule: str,
    f: int,
    *,
    nnm: bool = False,
    clip: float | None = None,
    previous: Tensors | None = None,
) -> Any:
    """Aggregates `vectors`, of which `f` may be arbitrary. The result has the bits that a cluster would compute.

    `vectors` is a matrix with one row per worker, a list of arrays of one shape, or a list of dicts of named tensors.
    The result has the form of one of them, in float32. `nnm` mixes each vector with its nearest neighbours first.
    `clip` limits each vector's norm; for "centered-clip" it is the radius around the `previous` aggregate.
    """
    vectors = list(vectors)
    if not vectors:
        raise InvalidArgumentError("there are no vectors; pass at least one")
    if f < 0:
        raise InvalidArgumentError(f"f is {f}; pass the number of faulty vectors, which is at least 0")
    layout = Layout.of(vectors[0])
    center = None if previous is None else layout.flatten(previous)
    return layout.unflatten(_native.aggregate([layout.flatten(it) for it in vectors], rule, f, nnm, clip, center))
