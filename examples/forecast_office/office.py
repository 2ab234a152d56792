"""Starts the office locally: a broker, and one process for each service."""

from pathlib import Path

from shared.local import Local, Program, User, check_port

from .names import (
    ADMINISTRATION,
    DIRECTORY,
    FORECASTS,
    FORECASTS_DONE,
    JOBS,
    MASTERDATA,
    NUMBERS,
    QUEUEING,
    RANKS,
    RESULTS,
)
from .people import ROLE_NAMES, ROLES, SERVICE, upgrade_roles

__all__ = ["ROLES", "ROLE_NAMES", "Office"]


class Office(Local):
    """A context manager that runs the office.

    `users` are created in addition to the administrator, whose account the broker creates itself. `port` is the port of
    the HTTP API, or None to run without it. `folder` is the directory in which the data is kept.
    """

    def __init__(self, *users: User, nodes: int = 1, folder: Path | None = None, port: int | None = None) -> None:
        super().__init__([User(SERVICE, "office-service"), *users], ROLES, nodes, folder)
        self.services: dict[str, Program] = {}
        self._port = port

    def start(self) -> None:
        if self._port is not None:
            check_port(self._port)  # Fail early, because the broker takes seconds to start.
        super().start()
        upgrade_roles(self.admin)
        for queue in (MASTERDATA, QUEUEING, ADMINISTRATION, DIRECTORY):
            self.admin.create_queue(queue, exist_ok=True)
        # Retry each forecast forever, no matter how often its processes are killed.
        stubborn = {"max_failures": None, "retry_delay": "100ms", "exist_ok": True}
        self.admin.create_queue(FORECASTS, result_queue=FORECASTS_DONE, **stubborn)
        self.admin.create_queue(FORECASTS_DONE, **stubborn)
        for table in (JOBS, RESULTS, NUMBERS):
            self.admin.create_table(table, exist_ok=True)
        pool = ["pool", "start", "--tasks", "forecast_office.forecasts", "--ranks", str(RANKS), "--lease", "3s"]
        self.services = {
            "masterdata": self.run(SERVICE, "forecast_office", "masterdata"),
            "queueing": self.run(SERVICE, "forecast_office", "queueing"),
            "forecasts": self.run(SERVICE, "penstock.cli", *pool),
            # This service uses the node's key. With an account of its own it would count as an administrator, and the
            # last real administrator could then be deleted.
            "directory": self._run(self._admin_token(), "forecast_office", "directory"),
        }
        if self._port is not None:
            port = "--port", str(self._port)
            self.services["web"] = self.run_service(self._port, "forecast_office", "web", self.address, *port)

    @property
    def address_file(self) -> Path:
        """The path of the file that contains the broker's address."""
        return self.cluster.folder / "node-1" / "data" / "address"

    @property
    def first_password(self) -> str | None:
        """The administrator's generated password, or None if it has been changed.

        Until it is changed, the password is in a file on the node that was the first primary.
        """
        files = [*self.cluster.folder.glob("node-*/data/admin.login")]
        return files[0].read_text().strip() if files else None
