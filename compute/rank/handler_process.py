"""The process of one handler, which `compute/pool/handler_processes.py` starts. It gets no frames from its pool.

SIGTERM lets the current messages finish. The notice before a kill gives them back without a failure, except
those whose calls have exceeded their time limit.
"""

import faulthandler
import gc
import logging
import os
import signal
import socket
import sys
from types import FrameType
from typing import NoReturn

from ...client.trace_choice import tracing_of_pool
from ...common.errors import PenstockError, PermissionDenied, Unauthenticated
from ..loading.task_module import load_handlers
from ..process.lone_mpi import lone_mpi
from ..process.startup import prepare_process
from ..protocol.handler_slots import HandlerSlots
from ..protocol.handler_status import REFUSED
from ..protocol.pool_settings import PoolSettings
from .handler_reporter import HandlerReporter
from .handler_service import HandlerService
from .lifetime import exit_worker, start_calling
from .shown_logs import prepare_logging

log = logging.getLogger("penstock")


class _Signals:
    """Passes signals on to `service`. Until the module is imported, there is no service and nothing to finish."""

    def __init__(self) -> None:
        self.service: HandlerService | None = None
        self.is_exiting = False

    def stop(self, number: int, _frame: FrameType | None) -> None:
        if number != signal.SIGTERM or self.is_exiting:
            return
        if self.service is None:
            os._exit(0)
        self.service.stop()

    def interrupt(self, _number: int, frame: FrameType | None) -> None:
        if self.service is not None and not self.is_exiting:
            self.service.interrupt(frame)


def main(stream: int, parent: int, source: str, group: str, lease: str, slots_file: int) -> NoReturn:
    """Run the handler that reads the queue or topic `source` as the consumer group `group`, and then exit.

    `stream` is the descriptor of the socket for the handler's status, `parent` is the pool's pid, and `lease` is the
    duration of the consumer's leases. `slots_file` is the descriptor of the file for `HandlerSlots`.
    """
    settings = PoolSettings.from_environment()
    signals = _Signals()
    prepare_process(settings.stack_file(os.getpid()), signals.interrupt, signals.stop, parent)
    faulthandler.enable()  # A crash has no job whose error could show the stack, so the stack goes to the pool's log.
    prepare_logging(settings.log_level, True)
    os.set_inheritable(stream, False)
    os.set_inheritable(slots_file, False)
    reporter = HandlerReporter(socket.socket(fileno=stream))

    # Import the handler from the code that the pool read at startup.
    settings.use_code()
    lone_mpi.works = settings.has_lone_mpi  # Whether MPI can start without a launcher.
    handlers = {(handler.source, handler.group): handler for handler in load_handlers(settings.module)}
    handler = handlers[source, group]
    slots = HandlerSlots(slots_file, handler.concurrency)
    signals.service = service = HandlerService(handler, reporter, slots, tuple(settings.daemon_endpoints), lease)
    tracing = tracing_of_pool()
    calling = start_calling(settings, settings.origin(tracing))
    gc.freeze()  # Collections need not walk through the modules and models again and again.

    exit_code = 0
    try:
        service.run(calling.hooks, tracing is not None)
    except KeyboardInterrupt:
        log.warning("the handler %s was interrupted, and its unfinished messages will be delivered again", handler.name)
    except PenstockError as error:
        log.error("the handler %s has stopped: %s: %s", handler.name, error.code, error)
        reporter.set_phase("failed", error.message)
        exit_code = REFUSED if isinstance(error, PermissionDenied | Unauthenticated) else 1
    except BaseException:
        log.exception("the handler %s has stopped", handler.name)
        exit_code = 1

    signals.is_exiting = True
    reporter.send()
    exit_worker(calling, exit_code)


if __name__ == "__main__":
    argv = sys.argv[1:]
    del sys.argv[1:]  # A handler must not take these for the arguments of its program.
    main(int(argv[0]), int(argv[1]), argv[2], argv[3], argv[4], int(argv[5]))
