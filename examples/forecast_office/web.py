"""The office's HTTP API. It offers the same services as the shell, with the same permissions."""

import time
from datetime import date
from typing import Annotated, Any, Literal

from fastapi import FastAPI, Query
from pydantic import BaseModel, Field
from shared.errors import Refused, in_words
from shared.requests import ask
from shared.web import BearerToken, Caller, connections, new_service

import penstock
from penstock.protocol.access import PUSH, Grant, rights_on

from . import people
from .masterdata import Assets, Status
from .names import ADMINISTRATION, DIRECTORY, JOBS, MASTERDATA, QUEUEING, RESULTS
from .people import Role
from .waiting import wait_for_forecast

Service = Literal["masterdata", "queueing", "administration"]
QUEUES: dict[Service, str] = {"masterdata": MASTERDATA, "queueing": QUEUEING, "administration": ADMINISTRATION}
Success = dict[str, Any]


class NewUser(BaseModel, extra="forbid"):
    user: Annotated[str, Field(min_length=1)]
    role: Role
    password: str


class ChangedUser(BaseModel, extra="forbid"):
    """The changes to make to a user.

    `password` is the new password. To change your own password, also give `present_password`, unless you are an
    administrator. Only administrators may change `role`.
    """

    password: str | None = None
    present_password: str | None = None
    role: Role | None = None


class NewJob(BaseModel, extra="forbid"):
    """A new job. By default, `first_day` is today and `last_day` is ten days after `first_day`."""

    assets: Assets
    first_day: date | None = None
    last_day: date | None = None


class NewStatus(BaseModel, extra="forbid"):
    """A new status for a job.

    If you pass the `version` that you last read, the change is rejected if somebody has changed the job since then.
    """

    status: Status
    version: int | None = None


def forecast_office(address: str) -> FastAPI:
    """Create the FastAPI application for the broker at `address`."""
    app = new_service("forecast_office", address)
    add_users(app, address)
    add_jobs(app)
    add_queues(app)
    return app


def add_users(app: FastAPI, address: str) -> None:
    @app.get("/users", tags=["User"])
    def get_users(client: Caller) -> Success:
        """Return the role of each user. Administrators see all users, and other users see only themselves."""
        return {"status": "success", "users": people.colleagues(client)}

    @app.get("/users/{user}", tags=["User"])
    def get_user(user: str, client: Caller) -> Success:
        """Look up a colleague's name and role. Any user who is logged in may do this."""
        return {"status": "success", **ask(client, DIRECTORY, "get_user", name=user)}

    @app.post("/users", tags=["User"], status_code=201)
    def add_user(new: NewUser, client: Caller) -> Success:
        """Add a user. Only administrators may do this."""
        people.add(client, new.user, new.role, new.password)
        return {"status": "success"}

    @app.put("/users/{user}", tags=["User"])
    def change_user(user: str, changed: ChangedUser, client: Caller) -> Success:
        """Change a user's password or role. Changing the password ends all of the user's logins."""
        if changed.role is None and changed.password is None:
            raise Refused("there is nothing to change", "give a password or a role")
        if changed.role is not None:
            people.set_role(client, user, changed.role)
        if changed.password is not None and changed.present_password is not None:
            with in_words(Unauthenticated="the user or the present password is wrong"):
                penstock.change_password(address, user, changed.present_password, changed.password)
        elif changed.password is not None:
            people.set_password(client, user, changed.password)
        return {"status": "success"}

    @app.delete("/users/{user}", tags=["User"])
    def delete_user(user: str, client: Caller) -> Success:
        """Remove a user, but keep their jobs. Only administrators may do this."""
        people.remove(client, user)
        return {"status": "success"}

    @app.get("/auth", tags=["Auth"])
    def may_use(user: str, service: Service, token: BearerToken) -> Success:
        """Check whether the user may use the service with this request's token. If not, `message` gives the reason."""
        try:
            who = connections.client(token).whoami()
        except penstock.Unauthenticated, Refused:
            return {"status": "success", "allowed": False, "message": "this token is not valid, or not any more"}
        if who.user != user:
            return {"status": "success", "allowed": False, "message": f"this is no token of {user}"}
        # A token's scope may allow less than its user is allowed to do.
        limits = [who.grants] if who.scope is None else [who.grants, who.scope]
        if not all(PUSH in rights_on(QUEUES[service], map(Grant.parse, grants)) for grants in limits):
            return {"status": "success", "allowed": False, "message": f"{user} may not use {service}"}
        return {"status": "success", "allowed": True}


def add_jobs(app: FastAPI) -> None:
    @app.get("/jobs", tags=["Jobs"])
    def get_jobs(client: Caller) -> Success:
        """List all jobs, oldest first."""
        rows = sorted(client.table(JOBS).scan(), key=lambda row: row.created)
        return {"status": "success", "jobs": [*map(job_of, rows)]}

    @app.get("/jobs/{queue}/{number}", tags=["Jobs"])
    def get_job(queue: int, number: int, client: Caller) -> Success:
        """Return the job with the id QUEUE/NUMBER."""
        return {"status": "success", "job": known_job(client, f"{queue}/{number}")}

    @app.post("/jobs", tags=["Jobs"], status_code=201)
    def add_job(new: NewJob, client: Caller) -> Success:
        """Add a job and forecast it immediately. To have a job wait, push it to a queue instead."""
        return {"status": "success", "id": ask(client, MASTERDATA, "add_job", **new.model_dump(mode="json"))}

    @app.put("/jobs/{queue}/{number}", tags=["Jobs"])
    def set_status(queue: int, number: int, new: NewStatus, client: Caller) -> Success:
        """Change the status of the job QUEUE/NUMBER. A cancelled job stays cancelled and gets no forecast."""
        ask(client, MASTERDATA, "set_status", job=f"{queue}/{number}", **new.model_dump())
        return {"status": "success"}

    @app.delete("/jobs/{queue}/{number}", tags=["Jobs"])
    def delete_job(queue: int, number: int, client: Caller) -> Success:
        """Delete a job and its results."""
        ask(client, MASTERDATA, "delete_job", job=f"{queue}/{number}")
        return {"status": "success"}

    @app.get("/jobs/{queue}/{number}/results", tags=["JobCalculation"])
    def get_results(queue: int, number: int, client: Caller) -> Success:
        """Return the forecast for each asset. `results` is null if the job is not finished or was cancelled."""
        job = known_job(client, f"{queue}/{number}")
        results = client.table(RESULTS).get(job["id"])
        found = None if results is None else results.value
        return {"status": "success", "job_status": job["status"], "results": found}


def job_of(row: penstock.Row) -> dict[str, Any]:
    return {"id": row.key, "version": row.version, **row.value}


def known_job(client: penstock.Client, id: str) -> dict[str, Any]:
    row = client.table(JOBS).get(id)
    if row is None:
        raise Refused(f"there is no job {id}", code=404)
    return job_of(row)


def wait_for_job(client: penstock.Client, id: str, deadline: float) -> dict[str, Any]:
    """Return a pulled job with its `results`, once it has ended or the deadline has passed."""
    forecasts = wait_for_forecast(client, id, deadline)
    row = client.table(JOBS).get(id)
    if row is None:
        return {"id": id, "status": "deleted", "results": None}
    return job_of(row) | {"results": forecasts}


def add_queues(app: FastAPI) -> None:
    @app.post("/queues/{queue}/push", tags=["Queue"], status_code=201)
    def push(queue: int, new: NewJob, client: Caller) -> Success:
        """Add a new job to a queue, where it waits until it is pulled."""
        id = ask(client, QUEUEING, "add_job", queue=queue, **new.model_dump(mode="json"))
        return {"status": "success", "id": id}

    @app.post("/queues/{queue}/pull", tags=["Queue"])
    def pull(queue: int, client: Caller) -> Success:
        """Remove the oldest job from a queue and start its forecast. `job` is null if the queue is empty."""
        return {"status": "success", "job": ask(client, QUEUEING, "pull_job", queue=queue)}

    @app.post("/queues/{queue}/pull_all", tags=["Queue"])
    def pull_all(queue: int, client: Caller, wait: Annotated[float, Query(ge=0, le=3600)] = 60) -> Success:
        """Pull jobs until the queue is empty, and return them with their forecasts.

        A job's `results` are null if it is cancelled or deleted meanwhile, or is not finished after `wait` seconds.
        """
        ids = []
        while (job := ask(client, QUEUEING, "pull_job", queue=queue)) is not None:
            ids.append(job["id"])

        deadline = time.monotonic() + wait
        return {"status": "success", "jobs": [wait_for_job(client, id, deadline) for id in ids]}

    @app.get("/queues", tags=["QManager"])
    def get_queues(client: Caller) -> Success:
        """List the waiting jobs of each queue, in the order in which they will be pulled."""
        return {"status": "success", "queues": ask(client, QUEUEING, "get_queues")}

    @app.post("/queues", tags=["QManager"], status_code=201)
    def create_queue(client: Caller) -> Success:
        """Create a queue. Only administrators may do this."""
        return {"status": "success", "queue": ask(client, ADMINISTRATION, "create_queue")}

    @app.delete("/queues/{queue}", tags=["QManager"])
    def delete_queue(queue: int, client: Caller) -> Success:
        """Delete a queue and all of its jobs. Only administrators may do this."""
        ask(client, ADMINISTRATION, "delete_queue", queue=queue)
        return {"status": "success"}
