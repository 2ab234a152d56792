"""The asyncio versions of `Table`, `Transaction` and `FoldTransaction`."""

from collections.abc import AsyncIterator
from types import TracebackType
from typing import Self

from ..connection.async_methods import AsyncMethods, copy_docstring, make_async, make_opening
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

    get = make_async(Transaction.get)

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

    get = make_async(FoldTransaction.get)


class AsyncTable(AsyncMethods, BaseTable):
    """The asyncio version of `Table`. Await its methods, and iterate over `scan` with `async for`.

    `watch`, `mirror` and `lock` work with either `async with` or `await`.
    """

    WATCH = AsyncRowWatch
    MIRROR = AsyncMirror
    LOCK = AsyncLock

    describe = make_async(Table.describe)
    get = make_async(Table.get)
    get_many = make_async(Table.get_many)

    @copy_docstring(Table.scan)
    def scan(
        self,
        prefix: str = "",
        after: str = "",
        *,
        reverse: bool = False,
        limit: int | None = None,
        consistency: Consistency = "primary",
    ) -> AsyncIterator[Row]:
        return self._iterate_rows(self._scan(prefix, after, reverse, limit), consistency)

    async def _iterate_rows(self, scan: Scan, consistency: Consistency) -> AsyncIterator[Row]:
        while not scan.is_over:
            for row in await self._run(scan.read_page(), consistency):
                yield row

    watch = make_opening(Table.watch, AsyncRowWatch)
    mirror = make_opening(Table.mirror, AsyncMirror)
    put = make_async(Table.put)
    add = make_async(Table.add)
    delete = make_async(Table.delete)
    lock = make_opening(Table.lock, AsyncLock)
