"""The family of an embedded engine. A driver program runs one node, and obeys lines of the form `OPERATION COUNT KEYS`.

It does that many operations at once, on random ones of that many keys, and then prints `done`. `fill` sets every key.
"""

from functools import partial

from .method import Process, Survey

VALUE = "v" * 100
# Each operation of the drivers, and what Redis does in its place.
OPERATIONS = {"set": "SET k:{i} VALUE", "cas": "SET k:{i} VALUE XX GET", "read": "GET k:{i}", "read_local": "GET k:{i}"}
DEPTH = 256


def _ask(engine: Process, operation: str, count: int, keys: int) -> None:
    engine.child.tell(f"{operation} {count} {keys}")
    engine.child.expect("done", 600)


def run(survey: Survey, engine: Process) -> None:
    """The survey's only server is Redis."""
    _ask(engine, "fill", survey.size, survey.size)
    survey.fill([("SET", f"k:{at}", VALUE) for at in range(survey.size)])
    engine.await_calm()
    for operation, command in OPERATIONS.items():
        survey.time(operation, engine, partial(_ask, engine, operation, DEPTH, survey.size), DEPTH, rounds=9)
        survey.items(f"{operation}: {command}", VALUE=VALUE)
