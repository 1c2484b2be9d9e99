"""Converts between arrays or named tensors and the flat float32 vectors that a cluster aggregates."""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from .errors import InvalidArgumentError

type Vector = NDArray[np.float32]
type Tensors = ArrayLike | Mapping[str, ArrayLike]
"""One array, or arrays by name."""
type Shape = tuple[int, ...]

FLOAT32 = np.dtype("<f4")


@dataclass(frozen=True)
class Layout:
    """The shape of one array, or of each named tensor. A vector holds the tensors in row-major order, sorted by name."""

    shapes: Shape | dict[str, Shape]

    @staticmethod
    def of(tensors: Tensors) -> Layout:
        if not isinstance(tensors, Mapping):
            return Layout(np.shape(tensors))
        if not tensors or not all(isinstance(name, str) for name in tensors):
            raise InvalidArgumentError(
                f"the tensor names are {list(tensors)}; pass at least one tensor, named by a str"
            )
        return Layout({name: np.shape(tensors[name]) for name in sorted(tensors)})

    @staticmethod
    def decode(text: bytes, size: int) -> Layout:
        """Falls back to a flat vector, because another client may have stored anything in the model's metadata."""
        try:
            shapes = json.loads(text)["shapes"]
            is_named = isinstance(shapes, dict)
            layout = Layout({name: _shape(shapes[name]) for name in sorted(shapes)} if is_named else _shape(shapes))
        except KeyError, TypeError, ValueError:
            return Layout((size,))
        return layout if layout.size == size else Layout((size,))

    def encode(self) -> bytes:
        return json.dumps({"shapes": self.shapes}, separators=(",", ":")).encode()

    @property
    def size(self) -> int:
        shapes = self.shapes.values() if isinstance(self.shapes, dict) else [self.shapes]
        return sum(math.prod(shape) for shape in shapes)

    def flatten(self, tensors: Tensors) -> Vector:
        """Also accepts the flat vector itself. It copies only if it must."""
        if not isinstance(tensors, Mapping):
            array = _float32(tensors, "the array")
            if array.shape not in (self.shapes, (self.size,)):
                raise InvalidArgumentError(f"the array has the shape {array.shape}, but {self._expected()}")
            return array.reshape(-1)
        if not isinstance(self.shapes, dict):
            raise InvalidArgumentError(f"these are named tensors, but {self._expected()}")
        missing, unknown = self.shapes.keys() - tensors.keys(), tensors.keys() - self.shapes.keys()
        if missing or unknown:
            raise InvalidArgumentError(
                f"the tensor names differ: {sorted(missing)} are missing, and {sorted(unknown, key=str)} are unknown"
            )
        arrays = {name: _float32(tensors[name], f"tensor {name!r}") for name in self.shapes}
        for name, array in arrays.items():
            if array.shape != self.shapes[name]:
                raise InvalidArgumentError(
                    f"tensor {name!r} has the shape {array.shape}, but {self.shapes[name]} is expected"
                )
        return np.concatenate([array.reshape(-1) for array in arrays.values()])

    def unflatten(self, vector: Vector) -> Any:
        """An array, or a dict of arrays. They share the vector's memory."""
        if not isinstance(self.shapes, dict):
            return vector.reshape(self.shapes)
        tensors, start = {}, 0
        for name, shape in self.shapes.items():
            end = start + math.prod(shape)
            tensors[name], start = vector[start:end].reshape(shape), end
        return tensors

    def _expected(self) -> str:
        if isinstance(self.shapes, dict):
            return f"named tensors or a vector of {self.size} values are expected"
        return f"one array of the shape {self.shapes} is expected"


def _shape(lengths: Any) -> Shape:
    if not all(type(length) is int and length >= 0 for length in lengths):
        raise ValueError(lengths)
    return tuple(lengths)


def _float32(values: ArrayLike, what: str) -> Vector:
    array = np.asarray(values)
    if array.dtype.kind not in "biuf":
        raise InvalidArgumentError(f"{what} has the type {array.dtype}; pass real numbers")
    # A value beyond float32 becomes infinite, which the kernels and the nodes refuse by name.
    with np.errstate(over="ignore"):
        return np.require(array, FLOAT32, ["C", "A"])
