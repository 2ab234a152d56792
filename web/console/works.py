"""Long-running bulk actions, which run in batches while every page shows their progress."""

import asyncio
import time
from collections.abc import AsyncIterator
from itertools import count
from typing import Final

from ...client.jobs.saved_steps import spell_choices
from ...common.errors import PenstockError

SHOWN_S: Final = 60.0  # Seconds for which the console still shows a bulk action after it has finished.
# How the hint of a refused retry names `fresh` and `keep_steps`.
RETRY_BUTTONS: Final = '"Retry from the start" on the job\'s page', '"Retry with saved steps"'

_numbers = count(1)


class Work:
    """A bulk action that runs in the background.

    `batches` performs the action and yields the number of items in each batch. `total` is the overall number, if known.
    `outcome` says what has happened to an item, such as "submitted".
    """

    def __init__(
        self, title: str, batches: AsyncIterator[int], total: int | None = None, outcome: str = "done"
    ) -> None:
        self.id = next(_numbers)
        self.title = title
        self.total = total
        self.outcome = outcome
        self.done = 0
        self.error = ""
        self.ended_at: float | None = None
        self._is_stopped = False
        self._task = asyncio.create_task(self._run(batches))

    async def _run(self, batches: AsyncIterator[int]) -> None:
        """Run the batches until they end, one fails or `stop` is called.

        Record the progress, any error and the end time.
        """
        try:
            with spell_choices(*RETRY_BUTTONS):
                async for number in batches:
                    self.done += number
                    if self._is_stopped:
                        break
        except PenstockError as error:
            self.error = str(error)
        finally:
            self.ended_at = time.monotonic()

    def stop(self) -> None:
        """Stop the bulk action once it has finished its current batch of items."""
        self._is_stopped = True

    @property
    def is_stopped(self) -> bool:
        return self._is_stopped

    @property
    def is_old(self) -> bool:
        return self.ended_at is not None and time.monotonic() - self.ended_at > SHOWN_S

    async def wait_briefly(self, seconds: float = 1.0) -> bool:
        """Wait up to `seconds`, and return whether the action has finished."""
        await asyncio.wait([self._task], timeout=seconds)
        return self._task.done()
