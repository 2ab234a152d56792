"""The asyncio versions of `Table`, `Transaction` and `FoldTransaction`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import TracebackType
from typing import Self

from ..connection.async_methods import AsyncMethods, awaited, like, opened
from ..connection.base_connection import Consistency
from .fold import BaseFoldTransaction, FoldTransaction
from .locks import AsyncLock
from .mirror import AsyncMirror
from .rows import Row, Scan
from .table import BaseTable, Table
from .transaction import BaseTransaction, Transaction
from .watch import AsyncRowWatch


class AsyncTransaction(AsyncMethods, BaseTransaction):
    """The asyncio version of `Transaction`, which commits at the end of an `async with` block.

    Only `get` is awaited.
    """

    get = awaited(Transaction.get)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            await self._run(self._commit())


class AsyncFoldTransaction(AsyncMethods, BaseFoldTransaction):
    """The asyncio version of `FoldTransaction`, which the function of `AsyncClient.fold` gets.

    Only `get` is awaited.
    """

    get = awaited(FoldTransaction.get)


class AsyncTable(AsyncMethods, BaseTable):
    """The asyncio version of `Table`. Await its methods, and iterate over `scan` with `async for`.

    `watch`, `mirror` and `lock` work with either `async with` or `await`.
    """

    WATCH = AsyncRowWatch
    MIRROR = AsyncMirror
    LOCK = AsyncLock

    describe = awaited(Table.describe)
    get = awaited(Table.get)
    get_many = awaited(Table.get_many)

    @like(Table.scan)
    def scan(
        self,
        prefix: str = "",
        after: str = "",
        *,
        reverse: bool = False,
        limit: int | None = None,
        consistency: Consistency = "primary",
    ) -> AsyncIterator[Row]:
        return self._scanned(self._scan(prefix, after, reverse, limit), consistency)

    async def _scanned(self, scan: Scan, consistency: Consistency) -> AsyncIterator[Row]:
        while not scan.over:
            for row in await self._run(scan.more(), consistency):
                yield row

    watch = opened(Table.watch, AsyncRowWatch)
    mirror = opened(Table.mirror, AsyncMirror)
    put = awaited(Table.put)
    add = awaited(Table.add)
    delete = awaited(Table.delete)
    lock = opened(Table.lock, AsyncLock)
