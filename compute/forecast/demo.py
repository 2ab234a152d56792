"""The demo, which submits forecast jobs, runs them in a new pool, and checks all results against numpy.polyfit."""

import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

from ...client import Client, Job, QueueInfo, TopicInfo, connect
from ...common.errors import InvalidArgument, PenstockError
from ...common.installation import install_hint
from ..pool.config import PoolConfig
from ..pool.pool import PoolProcess, spawn_pool
from ..pool.registry import PoolState, wait_until
from . import demo_tasks
from .store import VARIABLE, Series, load_series

QUEUE = "forecast"
MACRO = Path(__file__).with_name("us_macro.csv")
MACRO_DATES = ("year", "quarter")  # The date columns of us_macro.csv. The demo does not forecast them.
SEED = 7
ASSETS_PER_JOB = 10
# The range from which a job's window (how many past values it fits) is drawn. The upper bound is exclusive.
WINDOWS = (20, 100)
HORIZONS = (1, 6)
ROWS = 10
POLL_INTERVAL_S = 0.05
STUCK_S = 60.0  # The demo gives up if no job finishes for this long.

Progress = Callable[[int, int, int], None]


@dataclass(frozen=True)
class SampleRow:
    """The first forecast value of one job."""

    job: str
    asset: str
    window: int
    horizon: int
    forecast: float


@dataclass(frozen=True)
class DemoReport:
    """The outcome of the demo.

    `seconds` is the time from the pool's first lease until the broker confirmed the last result. `max_error` is the
    largest difference between a result and numpy.polyfit. `past_error` is the result of `backtest`: the mean error of
    past forecasts. `jobs_by_rank` is the number of jobs that each MPI process says it has computed.
    """

    jobs: int
    done: int
    failed: int
    seconds: float
    jobs_per_second: float
    max_error: float
    past_error: float
    jobs_by_rank: list[int]
    rows: list[SampleRow] = field(repr=False)
    series: Series = field(repr=False)

    def to_dict(self) -> dict[str, Any]:
        names = ("jobs", "done", "failed", "seconds", "jobs_per_second", "max_error", "past_error", "jobs_by_rank")
        return {name: getattr(self, name) for name in names}


def run_demo(
    endpoint: str | tuple[str, ...],
    jobs: int = 1000,
    ranks: int = 2,
    series: Path | None = None,
    progress: Progress | None = None,
) -> DemoReport:
    """Submit `jobs` random jobs to the broker at `endpoint`, run them in a new pool, and check all results.

    `progress` is called with (done, failed, total). Raises NotFound or InvalidArgument if the series file cannot be
    read. Raises PenstockError if the pool exits before the jobs finish, or if no job finishes for a minute.
    """
    dataset = load_series(series)
    env = {VARIABLE: str(series.resolve()) if series is not None else ""}
    arguments = random_jobs(dataset, jobs, skipped=len(MACRO_DATES) if series == MACRO else 0)
    with tempfile.TemporaryDirectory(prefix="penstock-demo-") as directory:
        log = Path(directory, "pool.log")
        config = PoolConfig(endpoint, QUEUE, demo_tasks.__name__, ranks, state_dir=Path(directory, "pools"), env=env)
        with connect(endpoint) as client:
            client.create_queue(QUEUE, exist_ok=True)
            pool = spawn_pool(config, log=log)
            try:
                initial_info = client.describe(QUEUE)
                submitted = client.submit_many(QUEUE, arguments)
                results = _wait_for_results(client, pool, log, submitted, initial_info, progress)
                state = _wait_for_final_state(pool, sum(result is not None for result in results.values()))
                past_error = demo_tasks.backtest.submit(client).result(timeout=STUCK_S)
                jobs_by_rank = demo_tasks.count_forecasts.submit(client).result(timeout=STUCK_S)
            finally:
                pool.stop()
    return _build_report(dataset, submitted, arguments, results, state, past_error, jobs_by_rank)


def random_jobs(dataset: Series, count: int, skipped: int = 0) -> list[dict[str, Any]]:
    """Return the arguments of reproducible random jobs with ten assets each, omitting the first `skipped` assets."""
    random = np.random.default_rng(SEED)
    low = min(WINDOWS[0], dataset.steps)
    high = min(WINDOWS[1], dataset.steps + 1)
    # Shuffle the assets separately for each job, and take the first few.
    all_assets = np.tile(np.arange(skipped, len(dataset.names)), (count, 1))
    assets = random.permuted(all_assets, axis=1)[:, :ASSETS_PER_JOB].tolist()
    windows = random.integers(low, high, count).tolist()
    horizons = random.integers(*HORIZONS, count).tolist()
    return [
        {"assets": job_assets, "window": window, "horizon": horizon}
        for job_assets, window, horizon in zip(assets, windows, horizons, strict=True)
    ]


def largest_error(dataset: Series, arguments: list[dict[str, Any]], results: list[list[float]]) -> float:
    """Return the largest difference between the results and numpy.polyfit, which is called once per window length."""
    by_window: defaultdict[int, list[int]] = defaultdict(list)
    for index, job in enumerate(arguments):
        by_window[job["window"]].append(index)

    max_error = 0.0
    for window, indexes in by_window.items():
        # Fit one line to each asset, and then evaluate the lines of each job's assets at the job's horizon.
        slope, intercept = np.polyfit(np.arange(window), dataset.values[:, -window:].T, 1)
        assets = np.array([arguments[index]["assets"] for index in indexes])
        horizons = np.array([arguments[index]["horizon"] for index in indexes])[:, None]
        # The window's steps are numbered from 0, so its last step is `window - 1`.
        expected = intercept[assets] + slope[assets] * (window - 1 + horizons)
        max_error = max(max_error, float(np.abs(expected - np.array([results[index] for index in indexes])).max()))
    return max_error


def _wait_for_results(
    client: Client,
    pool: PoolProcess,
    log: Path,
    submitted: Sequence[Job],
    initial_info: QueueInfo | TopicInfo,
    progress: Progress | None,
) -> dict[int, list[float] | None]:
    """Wait for all jobs, and return their results by offset, with None for a failed job.

    The results are read only after all jobs have finished, so that reading them does not slow down the pool. Raises
    PenstockError if the pool exits, or if no job finishes for STUCK_S.
    """
    done = failed = 0
    last_change_s = time.monotonic()
    while done + failed < len(submitted):
        if pool.poll() is not None:
            raise PenstockError(
                "the pool exited before the jobs finished; its last output follows", _read_log_tail(log)
            )

        info = client.describe(QUEUE)
        # Subtract the counts that the queue had before the demo.
        counts = (info.done - initial_info.done, info.dead - initial_info.dead)
        last_change_s = time.monotonic() if counts != (done, failed) else last_change_s
        done, failed = counts
        if progress is not None:
            progress(done, failed, len(submitted))
        if time.monotonic() - last_change_s > STUCK_S:
            raise PenstockError(f"no job finished for {STUCK_S:g} s", _read_log_tail(log))
        time.sleep(POLL_INTERVAL_S)

    outcomes = {outcome.offset: outcome for outcome in client.drain(QUEUE, timeout=STUCK_S)}
    return {job.offset: outcomes[job.offset].value for job in submitted}


def _wait_for_final_state(pool: PoolProcess, done: int) -> PoolState:
    """Wait until the pool has counted all `done` results, and return its state."""
    states: list[PoolState] = []

    def is_written() -> bool:
        state = pool.state()
        if state is not None and state.in_hand == 0 and state.done >= done:  # `in_hand` counts the pool's jobs.
            states.append(state)
        return bool(states)

    wait_until(is_written, 10.0, "the pool to count its last job")
    return states[0]


def _build_report(
    dataset: Series,
    submitted: Sequence[Job],
    arguments: list[dict[str, Any]],
    results: dict[int, list[float] | None],
    state: PoolState,
    past_error: float,
    jobs_by_rank: list[int],
) -> DemoReport:
    """Return the demo's report, with the job counts, the speed, the accuracy and a few sample results."""
    job_results = [results[job.offset] for job in submitted]
    # Each entry is (job, arguments, result). A failed job has None as its result.
    succeeded = [
        (job, job_args, result)
        for job, job_args, result in zip(submitted, arguments, job_results, strict=True)
        if result
    ]
    seconds = ((state.last_result_ms or 0) - (state.first_lease_ms or 0)) / 1000
    rows = [
        SampleRow(job.id, dataset.names[job_args["assets"][0]], job_args["window"], job_args["horizon"], result[0])
        for job, job_args, result in succeeded[:ROWS]
    ]
    return DemoReport(
        jobs=len(submitted),
        done=len(succeeded),
        failed=len(submitted) - len(succeeded),
        seconds=seconds,
        jobs_per_second=len(succeeded) / seconds if seconds > 0 else 0.0,
        # Compare the results of the jobs that have succeeded (item 2) with a new fit for their arguments (item 1).
        max_error=largest_error(dataset, [entry[1] for entry in succeeded], [entry[2] for entry in succeeded])
        if succeeded
        else 0.0,
        past_error=past_error,
        jobs_by_rank=jobs_by_rank,
        rows=rows,
        series=dataset,
    )


def plot(report: DemoReport, path: Path) -> None:
    """Plot the series, fitted lines and forecasts of `report.rows` to a file.

    Raises InvalidArgument if matplotlib is not installed.
    """
    try:
        from matplotlib.figure import Figure
    except ImportError as error:
        raise InvalidArgument("matplotlib is not installed", install_hint("plot")) from error

    rows = report.rows[:6]
    figure = Figure(figsize=(10, 1.8 * max(1, len(rows))), layout="constrained")
    column_of_axes = figure.subplots(max(1, len(rows)), 1, squeeze=False)[:, 0]
    for axes, row in zip(column_of_axes, rows, strict=False):
        _draw(axes, report.series, row)
    figure.savefig(path, dpi=120)


def _draw(axes: Any, dataset: Series, row: SampleRow) -> None:
    """Draw an asset's series in grey, its fitted line in blue, and the job's forecast as a red dot."""
    values = dataset.values[dataset.index[row.asset]]
    steps = np.arange(dataset.steps)
    fitted_steps = steps[-row.window :]
    slope, intercept = np.polyfit(fitted_steps, values[-row.window :], 1)
    forecast_step = dataset.steps - 1 + row.horizon

    axes.plot(steps, values, color="0.6", linewidth=0.8)
    axes.plot(
        [fitted_steps[0], forecast_step],
        [intercept + slope * fitted_steps[0], intercept + slope * forecast_step],
        color="tab:blue",
        linewidth=1.2,
    )
    axes.plot([forecast_step], [row.forecast], "o", color="tab:red", markersize=4)
    axes.set_title(
        f"{row.job}: {row.asset}, last {row.window} steps, {row.horizon} ahead: {row.forecast:.6g}", fontsize=8
    )


def _read_log_tail(log: Path) -> str:
    return "; ".join(log.read_text(errors="replace").splitlines()[-3:]) if log.exists() else ""
