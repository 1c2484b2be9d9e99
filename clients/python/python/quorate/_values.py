"""Writes bytes, numpy values and dataclasses as JSON objects of the form `{"$quorate": [kind, ...]}`.

Reading one runs no code of the sender's choice: arrays hold only plain values, and classes must be registered.
"""

import base64
import dataclasses
import math
import re
from typing import Any

import numpy as np

TAG = "$quorate"
# Long doubles are left out: their padding is not initialised, so equal states would not give equal snapshots.
_DTYPE = re.compile(r"[<>|](b1|[iu][1248]|f[248]|c8|c16|S[1-9]\d{0,6}|[Mm]8\[[A-Za-z]{1,2}\])")
# The limit of numpy 1, so that replicas with numpy 2 read the same.
_AXES_MAX = 32
_classes: dict[str, type] = {}


def register[T](cls: type[T]) -> type[T]:
    """Lets a dataclass arrive as itself, and not as a dict. Every replica must register it before it starts."""
    if not isinstance(cls, type) or not hasattr(cls, "__dataclass_fields__"):
        raise TypeError(f"{cls!r} is not a dataclass; put @quorate.register above @dataclass")
    # The module is no part of the name, because it is `__main__` in some processes only.
    if (other := _classes.get(cls.__qualname__, cls).__module__) != cls.__module__:
        raise ValueError(f"{other} has registered a class {cls.__qualname__} too; rename one of them")
    _classes[cls.__qualname__] = cls
    return cls


def to_json(value: Any, is_state: bool) -> Any:
    if isinstance(value, dict):
        items = {key: to_json(item, is_state) for key, item in value.items()}
        return {TAG: ["dict", items[TAG]]} if items.keys() == {TAG} else items
    if isinstance(value, list | tuple):
        return [to_json(item, is_state) for item in value]
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return {TAG: ["bytes", base64.b64encode(bytes(value)).decode()]}
    if isinstance(value, np.ndarray | np.generic) and not isinstance(value, np.ma.MaskedArray):
        if not _DTYPE.fullmatch(value.dtype.str):
            raise TypeError(f"an array of {value.dtype} cannot be sent; use numbers, or convert it with tolist()")
        shape = value.shape if isinstance(value, np.ndarray) else None
        return {TAG: ["array", value.dtype.str, shape, base64.b64encode(value.tobytes()).decode()]}
    name = type(value).__qualname__
    if not dataclasses.is_dataclass(value) or isinstance(value, type):
        raise TypeError(f"a {name} cannot be sent; use JSON values, bytes, numpy arrays or dataclasses")
    fields = {field.name: to_json(getattr(value, field.name), is_state) for field in dataclasses.fields(value)}
    if _classes.get(name) is type(value):
        return {TAG: ["class", name, fields]}
    if is_state:
        raise TypeError(f"a {name} in a snapshot would be restored as a dict; add @quorate.register to its class")
    return fields


def from_json(value: dict[str, Any]) -> Any:
    """The object hook of `json.loads`. Raises `ValueError` or `TypeError` for a malformed value."""
    if len(value) != 1 or TAG not in value:
        return value
    match value[TAG]:
        case ["dict", item]:
            return {TAG: item}
        case ["bytes", str(text)]:
            return base64.b64decode(text)
        case ["array", str(dtype), list() | None as shape, str(text)] if _DTYPE.fullmatch(dtype):
            array = np.frombuffer(base64.b64decode(text), dtype)
            sizes = shape or ()
            if len(sizes) <= _AXES_MAX and all(type(it) is int for it in sizes) and math.prod(sizes) == array.size:
                # The copy is writable.
                return array[0] if shape is None else array.reshape(shape).copy()
        case ["class", str(name), dict(fields)] if name in _classes:
            return _instance(_classes[name], fields)
    raise ValueError(f"a {TAG} value is malformed, or names a class that is not registered")


def _instance(cls: Any, fields: dict[str, Any]) -> object:
    # `__post_init__` has run at the sender. A field that the class has gained since then gets its default.
    instance = object.__new__(cls)
    for field in dataclasses.fields(cls):
        value = fields.get(field.name, field.default)
        if value is dataclasses.MISSING:
            if not callable(field.default_factory):
                raise ValueError(f"a {cls.__qualname__} lacks its field {field.name}")
            value = field.default_factory()
        object.__setattr__(instance, field.name, value)
    return instance
