"""The driver of the Python engine for `engines`. Its arguments are the node's address and its data directory."""

# The environment of the lints lacks the package.
# mypy: disable-error-code="import-not-found"

import asyncio
import random
import sys
from collections.abc import Awaitable, Callable

import quorate

VALUE = "v" * 100


async def main(address: str, data_dir: str) -> None:
    async with quorate.ConsensusEngine(quorate.ConsensusConfig(cluster_size=1, data_dir=data_dir)) as engine:
        await engine.start_node(address, [])
        await engine.wait_for_leader(timeout=60)
        operations: dict[str, Callable[[str], Awaitable[object]]] = {
            "set": lambda key: engine.propose({"op": "set", "key": key, "value": VALUE}, "survey"),
            "cas": lambda key: engine.execute({"op": "cas", "key": key, "expected": VALUE, "value": VALUE}, "survey"),
            "read": engine.read,
            "read_local": engine.read_local,
        }
        print("ready", flush=True)
        for operation, count, keys in map(str.split, sys.stdin):
            numbers = range(int(count)) if operation == "fill" else random.choices(range(int(keys)), k=int(count))
            for first in range(0, len(numbers), 1024):
                await asyncio.gather(*(operations.get(operation, operations["set"])(f"k:{at}") for at in numbers[first : first + 1024]))
            print("done", flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
