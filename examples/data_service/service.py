"""The HTTP service. It has no state or permissions of its own, so you can run several copies and kill any of them."""

import json
import os
import signal
import time
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Literal

from fastapi import FastAPI, Query
from fastapi.responses import FileResponse, JSONResponse
from pydantic import BaseModel, BeforeValidator, Field
from shared.errors import Refused
from shared.web import Caller, answer, new_service

import penstock
from penstock.common.errors import shown

from .database import quoted
from .worker import READS, WANTED, WORKERS, WRITES, running

PATIENCE = "20s"
REPLACED_S = 5.0  # Seconds that `crash` waits for a worker to kill, since the last one may not be replaced yet.
ROLES = {READS: "worker", WRITES: "master"}
MANY = 500  # The number of rows that `clear` deletes per statement.


def _single(value: Any) -> Any:
    if isinstance(value, list | dict):
        raise ValueError(f"{shown(value)} is no text, number or null")
    return value


Value = Annotated[int | float | str | None, BeforeValidator(_single)]


class Statement(BaseModel, extra="forbid"):
    """An SQL statement. `values` holds the parameters for the question marks in `sql`."""

    sql: Annotated[str, Field(min_length=1, max_length=100_000)]
    values: list[Value] = []


def data_service(address: str) -> FastAPI:
    """Create the FastAPI application for the broker at `address`."""
    app = new_service("data_service", address)

    @app.get("/")
    def index() -> FileResponse:
        """Serve a page on which you can try statements and watch the workers."""
        return FileResponse(Path(__file__).with_name("index.html"))

    @app.post("/read")
    def read(statement: Statement, client: Caller) -> Any:
        """Run a SELECT statement. It sees every write that was confirmed before it."""
        return _reply(client.call(READS, statement.model_dump(), timeout=PATIENCE))

    @app.post("/write")
    def write(
        statement: Statement, client: Caller, request: Annotated[str | None, Query(min_length=1, max_length=200)] = None
    ) -> Any:
        """Run an INSERT, UPDATE or DELETE statement.

        If you get no response, send the statement again with the same `request` id. It is executed only once.
        """
        return _reply(_write(client, statement.model_dump(), request))

    @app.delete("/rows")
    def clear(client: Caller) -> dict[str, Any]:
        """Delete all rows in batches, starting with the tables that refer to other tables."""
        tables = "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY rowid DESC"
        deleted = 0
        for table in client.call(READS, {"sql": tables}, timeout=PATIENCE)["rows"]:
            some = "DELETE FROM {name} WHERE rowid IN (SELECT rowid FROM {name} LIMIT {many})"
            while count := _write(client, {"sql": some.format(name=quoted(table["name"]), many=MANY)})["changed"]:
                deleted += count
        return {"status": "success", "changed": deleted}

    @app.get("/workers")
    def workers(client: Caller) -> dict[str, Any]:
        """List the workers and their process ids.

        `live` is the number of running workers, and `wanted` is the number that the read load calls for. Both numbers
        include the master.
        """
        table = {row.key: row.value for row in client.table(WORKERS).scan()}
        found = [{"pid": pid, "role": ROLES[queue]} for pid, queue in running(table).items()]
        return {"status": "success", "live": len(found), "wanted": table.get(WANTED), "workers": found}

    @app.post("/crash/{role}")
    def crash(role: Literal["master", "worker"], client: Caller) -> dict[str, Any]:
        """Kill the master, or the worker with the highest process id, as `kill -9` does."""
        workers, end_s = client.table(WORKERS), time.monotonic() + REPLACED_S
        while not (pids := _pids(workers, role)):
            if time.monotonic() > end_s:
                raise Refused(f"there is no {role} now", "try again in a moment", 404)
            time.sleep(0.1)
        workers.delete(f"{max(pids):08}")  # The broker rejects this if the caller may not crash workers.
        os.kill(max(pids), signal.SIGKILL)
        return {"status": "success", "pid": max(pids)}

    return app


def _pids(workers: penstock.Table, role: str) -> list[int]:
    table = {row.key: row.value for row in workers.scan()}
    return [pid for pid, queue in running(table).items() if ROLES[queue] == role]


def _write(client: penstock.Client, statement: dict[str, Any], request: str | None = None) -> dict[str, Any]:
    id = None
    if request is not None:  # The same id from another user, or with another statement, is a different request.
        id = sha256(json.dumps([client.whoami().user, request, statement]).encode()).hexdigest()
    job = client.submit(WRITES, statement, id=id, if_exists="return")
    found: dict[str, Any] = job.result(PATIENCE)
    return found


def _reply(found: dict[str, Any]) -> dict[str, Any] | JSONResponse:
    return {"status": "success", **found} if "rows" in found else answer(**found)
