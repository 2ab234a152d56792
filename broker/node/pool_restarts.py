"""Passes requests for a restart on to pools, in the replies to their reports.

Only the primary knows of the requests. A client repeats its request until the pool has answered, so it survives a
failover.
"""

import logging
from collections import deque
from collections.abc import Mapping
from typing import Any, Final

from ...common.errors import InvalidArgument, NotFound, visible
from ...peers import commands as cmd
from ..state.access import Caller
from .audit_recorder import AuditRecorder
from .pool_reports import PoolReports
from .turn_context import TurnContext

logger = logging.getLogger("penstock.daemon")

RECORDED_MAX: Final = 1_000  # The primary remembers this many requests, so that it records their repetitions only once.


class PoolRestarts:
    """Answers the operation `pool_restart`, after the caller's rights have been checked."""

    def __init__(self, context: TurnContext, reports: PoolReports, recorder: AuditRecorder) -> None:
        self._context = context
        self._reports = reports
        self._recorder = recorder
        self._recorded: deque[tuple[str | None, int, int]] = deque(maxlen=RECORDED_MAX)

    def request(self, route: bytes, args: Mapping[str, Any], caller: Caller | None) -> dict[str, Any]:
        """Ask a pool to restart. `args["number"]` identifies the request, which the client repeats.

        The reply is empty until the pool has tried the new code. Then it has `error`, which is "" on success.
        """
        if "number" not in args:  # The client only wants to know whether it may.
            return {}
        session_id = args["session"]
        number = args["number"]
        report = self._reports.find_report(session_id)
        if report is None:
            raise NotFound("this pool has not reported lately", "`penstock pool list` shows the running pools")
        if "restart" not in report:
            raise InvalidArgument("this pool cannot restart itself", "stop it on its host, and start it again")

        # The report names the latest request that the pool has answered. If that is another one, pass this request on.
        answered_number, error, directory = report["restart"]
        if answered_number == number:
            return {"error": error, "directory": directory} if directory else {"error": error}
        self._record(route, caller, session_id, number, report)
        self._reports.restarts[session_id] = number
        return {}

    def _record(
        self, route: bytes, caller: Caller | None, session_id: int, number: int, report: Mapping[str, Any]
    ) -> None:
        """Log who has asked for a restart, and add an audit record if the broker has users. Repeats are ignored."""
        user = None if caller is None else caller.name
        if (user, session_id, number) in self._recorded:
            return
        self._recorded.append((user, session_id, number))

        address = self._context.surroundings.host_of(route) or "this machine"
        # The names come from the pool, so make sure that they cannot forge a log line.
        pool = visible(f"{report['name']} on {report['host']}").replace("\n", " ")
        logger.info("%s at %s asks the pool %s (pid %d) to restart", user or "a client", address, pool, report["pid"])
        if caller is not None:
            details = {name: report[name] for name in ("host", "name", "pid")}
            act = self._recorder.make_record(route, caller, "pool_restart", details)
            self._context.propose(0, 0, cmd.AddRecord(), act=act)
