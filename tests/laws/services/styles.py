"""Lets one program, written as coroutines, use either client. With the synchronous client, they never pause."""

import asyncio
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import Context

import penstock

WORKERS = 3


def stop_profiling():
    """Switch off the simulator's kills between functions for this thread. They are costly, and no plan has them."""
    sys.setprofile(None)


class Sync:
    def connect(self):
        return self.using(penstock.connect(retry_for="1h"))

    def run(self, coroutine):
        try:
            coroutine.send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("a synchronous program has paused")

    def callback(self, function):
        return lambda item: self.run(function(item))

    async def do(self, value):
        return value

    @asynccontextmanager
    async def using(self, manager):
        with manager as entered:
            yield entered

    def sleep(self, seconds):
        return self.do(time.sleep(seconds))

    async def together(self, function, items):
        with ThreadPoolExecutor(WORKERS, initializer=stop_profiling) as threads:
            list(threads.map(self.callback(function), items))

    @asynccontextmanager
    async def helper(self):
        """Yield a function that runs a coroutine in a thread that receives no messages."""
        with ThreadPoolExecutor(WORKERS, initializer=stop_profiling) as threads:
            yield lambda coroutine: self.do(threads.submit(self.run, coroutine).result())

    def call_later(self, seconds, function):
        threading.Timer(seconds, function).start()


class Asyncio:
    run, sleep = staticmethod(asyncio.run), staticmethod(asyncio.sleep)

    def connect(self):
        return penstock.connect_async(retry_for="1h")

    def callback(self, function):
        return function

    async def do(self, awaitable):
        return await awaitable

    def using(self, manager):
        return manager

    async def together(self, function, items):
        await asyncio.gather(*map(function, items))

    @asynccontextmanager
    async def helper(self):
        """Yield a function that runs a coroutine in a task that inherits nothing from the receiver."""
        yield lambda coroutine: asyncio.create_task(coroutine, context=Context())

    def call_later(self, seconds, function):
        asyncio.get_running_loop().call_later(seconds, function)


STYLES = {"sync": Sync(), "asyncio": Asyncio()}
