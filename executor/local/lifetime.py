"""Ends the executors that have a private broker: after a loss, when they are dropped, or when a study is taken over."""

import logging
import os
import sys
import threading
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ...client.connection.forks import after_fork_in_child
from ...common.errors import AlreadyExists, Closed, PenstockError
from .broker import LocalBroker

if TYPE_CHECKING:
    from ...client.connection.connection import Connection
    from ..futures.reader import FutureReader

log = logging.getLogger("penstock")


class Owner(Protocol):
    """The `Submitter` of an executor. It exists as long as the executor does, or a `map` that may submit more calls."""

    is_entered: bool
    is_closed: bool
    refusal: str

    def shutdown(self) -> None: ...


class Parts(NamedTuple):
    """What is needed to close an executor, even if it has been dropped.

    `close_client` closes `connection`, and before it the record of a study's run.
    """

    readers: Mapping[str, FutureReader]
    connection: Connection
    close_client: Callable[[], None]
    broker: LocalBroker


_studies: dict[LocalBroker, tuple[Path, weakref.ref[Owner], Parts]] = {}
_readers: dict[LocalBroker, Mapping[str, FutureReader]] = {}
after_fork_in_child(_studies.clear)
after_fork_in_child(_readers.clear)


def watch(executor: Owner, parts: Parts) -> None:
    """Fail an executor's calls if its processes cannot run them, and stop the processes once it has been dropped."""
    broker = parts.broker
    _readers[broker] = parts.readers
    broker.watch(partial(_fail_all_calls, parts), partial(_fail_unstarted_calls, parts))
    weakref.finalize(executor, _close_later, parts, os.getpid()).atexit = False
    if broker.study is not None:
        _studies[broker] = broker.study.resolve(), weakref.ref(executor), parts


def take_over(study: Path) -> None:
    """Shut down an earlier executor of this process that uses the same study directory, after its calls have finished.

    Raises AlreadyExists if that executor is still inside its `with` block.
    """
    for path, reference, parts in [*_studies.values()]:
        if path != study.resolve():
            continue

        old_executor = reference()  # This is None if the executor has been garbage collected.
        if old_executor is not None and old_executor.is_entered and not old_executor.is_closed:
            raise AlreadyExists(
                f"the study in {study.parent} is in use by an executor of this program, inside its `with` block",
                "use that executor, or another directory",
            )

        if any(reader.pending() for reader in [*parts.readers.values()]):
            log.warning(
                "waiting for the calls of an earlier executor in %s; its kill_workers() stops them", path.parent
            )
        if old_executor is not None:
            old_executor.refusal = (
                f"a later Executor.local() has taken over the study in {path.parent}; use that executor"
            )
            old_executor.shutdown()
        else:
            _close(parts)


def close_broker(broker: LocalBroker) -> None:
    broker.close()
    _studies.pop(broker, None)
    _readers.pop(broker, None)


def announce_wait(broker: LocalBroker) -> None:
    """Say that the program is about to wait for an executor's calls, if its user has pressed Ctrl-C."""
    count = sum(len(reader.pending()) for reader in [*_readers.get(broker, {}).values()])
    if count and broker.has_seen_ctrl_c():
        sys.stderr.write(
            f"penstock: after Ctrl-C, the executor still waits for {count} unfinished call{'s' * (count > 1)}. "
            "Press Ctrl-C again to stop.\n"
        )


def _announce_waits() -> None:
    """Announce at exit that the program waits for calls, unless an uncaught Ctrl-C is about to cancel them."""
    if not isinstance(getattr(sys, "last_exc", None), KeyboardInterrupt):
        for broker in [*_readers]:
            announce_wait(broker)


# Python waits for the readers' threads before it runs `atexit`. So this needs the hook of `concurrent.futures`.
with suppress(RuntimeError):  # The program is already exiting.
    vars(threading)["_register_atexit"](_announce_waits)


def _fail_all_calls(parts: Parts) -> None:
    """Fail all calls of an executor, because its broker or its pool has exited."""
    from ..futures.loading import make_process_lost_error  # Imported late to keep startup fast.

    for reader in parts.readers.values():
        cause = Closed("the private broker or its pool has exited")
        reader.broker_lost_error = make_process_lost_error(cause.message)
        reader.broker_lost_error.__cause__ = cause
    parts.connection.end()


def _fail_unstarted_calls(parts: Parts, error_of: Callable[[Any], PenstockError | None]) -> None:
    for reader in [*parts.readers.values()]:
        reader.fail_unstarted(error_of)


def _close(parts: Parts) -> None:
    """Wait for the calls of an executor, and close its client and its broker."""
    for reader in parts.readers.values():
        reader.join()
        reader.loader.detach()
    parts.close_client()
    close_broker(parts.broker)


def _close_later(parts: Parts, pid: int) -> None:
    """Stop the processes of an executor that was dropped without `shutdown`, once its calls have finished."""
    if os.getpid() == pid:
        threading.Thread(target=_close, args=(parts,), name="end of an executor", daemon=True).start()
