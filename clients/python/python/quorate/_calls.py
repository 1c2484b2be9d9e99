"""Waits for native calls in an asyncio event loop."""

import asyncio
import itertools
import select
import weakref

from . import _native


class _Dispatcher:
    """Resumes the calls of one event loop."""

    def __init__(self) -> None:
        self.wakeups = _native.Wakeups()
        self.tokens = itertools.count()
        self.waiting: dict[int, asyncio.Future[None]] = {}

    def dispatch(self) -> None:
        for token in self.wakeups.take():
            future = self.waiting.get(token)
            if future is not None and not future.done():
                future.set_result(None)


_dispatchers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Dispatcher] = weakref.WeakKeyDictionary()


async def wait[T](call: _native.Call[T]) -> T:
    loop = asyncio.get_running_loop()
    dispatcher = _dispatchers.get(loop)
    if dispatcher is None:
        dispatcher = _dispatchers[loop] = _Dispatcher()
        loop.add_reader(dispatcher.wakeups.fileno(), dispatcher.dispatch)
    token = next(dispatcher.tokens)
    while (result := call.poll(dispatcher.wakeups, token)) is None:
        woken = dispatcher.waiting[token] = loop.create_future()
        try:
            await woken
        finally:
            del dispatcher.waiting[token]
    return result[0]


def block_on[T](call: _native.Call[T]) -> T:
    wakeups = _native.Wakeups()
    poller = select.poll()
    poller.register(wakeups.fileno(), select.POLLIN)
    while (result := call.poll(wakeups, 0)) is None:
        poller.poll()
        wakeups.take()
    return result[0]
