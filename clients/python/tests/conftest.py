"""Runs each `async` test in an event loop of its own, and stops its cluster there."""

import asyncio
import inspect
from pathlib import Path

import pytest
from support import Cluster

TEST_SECONDS_MAX = 180


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    return Cluster(tmp_path)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}

    async def run() -> None:
        try:
            await asyncio.wait_for(test(**arguments), TEST_SECONDS_MAX)
        finally:
            if isinstance(used := arguments.get("cluster"), Cluster):
                await used.close()

    asyncio.run(run())
    return True
