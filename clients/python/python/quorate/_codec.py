"""Encodes values, which are bytes or JSON, so that every replica decodes the type that was sent.

JSON ends in a mark of whitespace, so a state machine in Rust reads it as plain JSON. Bytes travel unchanged, unless
they end like a mark; then they get a mark of their own.
"""

import json
from typing import Any

from . import _values
from .errors import StateMachineError

_JSON = b"\r\t\n"
_BYTES = b"\r\t\0"
_ERROR = b"\r\t\1"

_encoder = json.JSONEncoder(separators=(",", ":"), allow_nan=False)


def encode(value: object, is_state: bool = False) -> bytes:
    """Raises `TypeError` or `ValueError` if the value is of a type that neither JSON nor `_values` has."""
    if isinstance(value, bytes | bytearray | memoryview):
        data = bytes(value)
        return data + _BYTES if data.endswith((_JSON, _BYTES, _ERROR)) else data
    try:
        text = _encoder.encode(value)
    except TypeError:
        text = None
    if text is None or _values.TAG in text:
        value = _values.to_json(value, is_state)
        text = _encoder.encode(value)
    _check_keys(value)
    return text.encode() + _JSON


def _check_keys(value: object) -> None:
    # `json` turns other keys into strings. A restored replica would then differ from the others.
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise TypeError(f"the dict key {key!r} is not a str, as JSON requires")
            _check_keys(item)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_keys(item)


def decode(data: bytes) -> Any:
    """Accepts any bytes, because a node in another language may have proposed them."""
    return decode_json(data) if data.endswith(_JSON) else data.removesuffix(_BYTES)


def decode_json(data: bytes) -> Any:
    try:
        return _load(data)
    except ValueError, TypeError, OverflowError, RecursionError:
        return data


def decode_state(data: bytes) -> Any:
    """Raises if a class is not registered, because the node must not go on with another state."""
    return _load(data) if data.endswith(_JSON) else data.removesuffix(_BYTES)


def _load(data: bytes) -> Any:
    return json.loads(data, object_hook=_values.from_json if _values.TAG.encode() in data else None)


def encode_error(error: Exception) -> bytes:
    return f"{type(error).__name__}: {error}".encode(errors="replace") + _ERROR


def decode_reply(data: bytes) -> Any:
    if data.endswith(_ERROR):
        raise StateMachineError(f"the state machine raised {data.removesuffix(_ERROR).decode(errors='replace')}")
    return decode(data)
