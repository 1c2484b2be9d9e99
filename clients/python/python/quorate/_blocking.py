"""What the arguments of a Redis command say about waiting."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any


@dataclass
class Wait:
    seconds: float
    keys: Sequence[Any]


def text(word: object) -> str:
    return bytes(word).decode(errors="replace") if isinstance(word, bytes | bytearray | memoryview) else str(word)


def wait_of(words: Sequence[Any]) -> Wait | None:
    """None if the command does not wait, or is malformed. The node then reports the error."""
    try:
        match words[0]:
            case "BLPOP" | "BRPOP" | "BZPOPMIN" | "BZPOPMAX":
                return _wait(words[-1], 1, words[1:-1])
            case "BLMOVE" | "BRPOPLPUSH":
                return _wait(words[-1], 1, words[1:2])
            case "BLMPOP" | "BZMPOP":
                return _wait(words[1], 1, words[3 : 3 + int(text(words[2]))])
            case "WAIT":
                return _wait(words[2], 1000, ())
            case "MODEL.AGGREGATE" | "MODEL.PARAMS":
                return _wait(words[[text(word).upper() for word in words].index("BLOCK", 2) + 1], 1000, ())
            case "XREAD" | "XREADGROUP":
                return _wait_for_streams(words)
            case _:
                return None
    except IndexError, ValueError:
        return None


def _wait(timeout: object, per_second: int, keys: Sequence[Any]) -> Wait | None:
    seconds = float(text(timeout)) / per_second
    return Wait(seconds or math.inf, keys) if seconds >= 0 else None


def _wait_for_streams(words: Sequence[Any]) -> Wait | None:
    at, timeout = 1, None
    while (option := text(words[at]).upper()) != "STREAMS":
        if option == "BLOCK":
            timeout = words[at + 1]
        at += {"GROUP": 3, "NOACK": 1}.get(option, 2)
    rest = words[at + 1 :]
    return None if timeout is None else _wait(timeout, 1000, rest[: len(rest) // 2])
