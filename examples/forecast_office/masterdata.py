"""The master data service, which validates jobs and stores jobs and results in two tables."""

from datetime import UTC, date, datetime, timedelta
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BaseModel, Field, model_validator
from shared.requests import Refused, Request, answering, serve

import penstock

from .names import FORECASTS, FORECASTS_DONE, JOBS, MASTERDATA, NO_QUEUE, NUMBERS, RESULTS

DAYS = 10
Status = Literal["in progress", "checked", "done", "cancelled"]


def _each_once(assets: list[int]) -> list[int]:
    twice = sorted({asset for asset in assets if assets.count(asset) > 1})
    if twice:
        raise ValueError(f"asset {', '.join(map(str, twice))} came twice")
    return assets


Asset = Annotated[int, Field(ge=0, le=100)]
Assets = Annotated[list[Asset], Field(min_length=1, max_length=101), AfterValidator(_each_once)]


class Job(BaseModel):
    """A job, as it is stored in the jobs table."""

    user: str
    assets: Assets
    created: datetime = Field(default_factory=lambda: datetime.now(UTC))
    first_day: date | None = None  # Defaults to today.
    last_day: date | None = None  # Defaults to ten days after `first_day`.
    status: Status = "in progress"

    @model_validator(mode="after")
    def complete_days(self) -> Job:
        self.first_day = self.first_day or self.created.date()
        self.last_day = self.last_day or self.first_day + timedelta(days=DAYS)
        if self.last_day < self.first_day:
            raise ValueError("the last day is before the first one")
        return self


def new_job(
    request: Request, queue: int, assets: list[int], first_day: date | None, last_day: date | None
) -> dict[str, Any]:
    """Store a new job, and return its fields together with its id."""
    job = Job(user=request.user, assets=assets, first_day=first_day, last_day=last_day).model_dump(mode="json")
    id = f"{queue}/{request.client.table(NUMBERS).add(f'jobs of queue {queue}')}"
    request.t.put(JOBS, id, job, version=0)
    return {"id": id, **job}


def forecast_job(request: Request, job: dict[str, Any]) -> None:
    """Send a job to the MPI ranks."""
    request.t.send(FORECASTS, {"job": job["id"], "assets": job["assets"]})


def add_job(request: Request, assets: list[int], first_day: date | None = None, last_day: date | None = None) -> str:
    """Store a new job, send it straight to the MPI ranks without queueing it, and return its id."""
    job = new_job(request, NO_QUEUE, assets, first_day, last_day)
    forecast_job(request, job)
    return str(job["id"])


def set_status(request: Request, job: str, status: Status, version: int | None = None) -> None:
    """Change the status of a job.

    If `version` is given, the change is rejected unless the job still has that version. A cancelled job gets no
    forecast, and its status cannot be changed again.
    """
    row = request.t.get(JOBS, job)
    if row is None:
        raise Refused(f"there is no job {job}", code=404)
    now = row.value["status"]
    if version not in (None, row.version):
        raise Refused(f"job {job} has changed since you looked at it: it is {now}", code=409)
    if now == "cancelled":
        raise Refused(f"job {job} is cancelled, and stays so", "add a new one", 409)
    if status == "cancelled" and request.t.get(RESULTS, job) is not None:
        raise Refused(f"job {job} has its results: it is too late to cancel it", "delete it", 409)
    request.t.put(JOBS, job, row.value | {"status": status})


def delete_job(request: Request, job: str) -> None:
    """Delete a job and its results. If the job is waiting in a queue, `pull_job` will skip it."""
    if request.t.get(JOBS, job) is None:
        raise Refused(f"there is no job {job}", code=404)
    request.t.delete(JOBS, job)
    request.t.delete(RESULTS, job)


def keep_forecast(request: Request) -> None:
    """Store the forecasts of a job that the MPI ranks have finished."""
    done: dict[str, Any] = request.message.arguments
    row = request.t.get(JOBS, done["job"])
    request.t.ack(request.message)
    if row is None or row.value["status"] == "cancelled":  # The job was deleted or cancelled after it was pulled.
        return
    status = row.value["status"]
    request.t.put(RESULTS, row.key, done["forecasts"])
    request.t.put(JOBS, row.key, row.value | {"status": "done" if status == "in progress" else status})


def run(client: penstock.Client) -> None:
    serve(client, {FORECASTS_DONE: keep_forecast, MASTERDATA: answering(add_job, set_status, delete_job)})
