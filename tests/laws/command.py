"""Plays generated programs, and prints a command that repeats each failure."""

# ruff: noqa: T201

import argparse
import gc
import json
import logging
import os
import shlex
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path

from .handlers import plan as handler_plan
from .handlers import run as handler_run
from .jobs import plan as job_plan
from .jobs import run as job_run
from .jobs.deploys import plan as deploy_plan
from .jobs.deploys import run as deploy_run
from .pipelines import plan as pipeline_plan
from .pipelines import run as pipeline_run
from .pools import run as pool_run
from .releases import release, rounds
from .reuse import plan as reuse_plan
from .reuse import run as reuse_run
from .schedules import plan as schedule_plan
from .schedules import run as schedule_run
from .services import plan as service_plan
from .services import run as service_run
from .stage import HERE, Setup, Stage
from .studies import plan as study_plan
from .studies import run as study_run
from .values import plan as value_plan
from .values import run as value_run

interrupted = threading.Event()


def play_jobs(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    setup = Setup(options.broker_python, options.pool_python, options.patience, options.bug, interrupted)
    with Stage(directory, setup) as stage:
        broken = job_run.play(plan, stage)
    if isinstance(plan, deploy_plan.DeployPlan):
        (directory / "deploy").mkdir()
        with Stage(directory / "deploy", setup) as stage:
            broken |= deploy_run.play(plan, stage)
    return broken


def play_values(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    setup = Setup(options.broker_python, options.pool_python, bug=options.bug, interrupted=interrupted)
    with Stage(directory, setup) as stage:
        return value_run.play(plan, stage)


def play_real_pipeline(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    setup = Setup(options.broker_python, options.pool_python, bug=options.bug, interrupted=interrupted)
    with Stage(directory, setup) as stage:
        return pipeline_run.play_real(plan, stage)


def play_handlers(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    with Stage(directory, Setup(bug=options.bug, interrupted=interrupted)) as stage:
        return handler_run.play(plan, stage)


def play_study(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    return study_run.play(plan, directory, Setup(bug=options.bug))


def play_reuse(plans: list, directory: Path, options: argparse.Namespace) -> dict[int, dict[str, list[str]]]:
    return reuse_run.play(plans, directory, Setup(bug=options.bug, interrupted=interrupted))


def play_pools(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    return pool_run.play(plan, options.bug, directory / "calls.log" if options.keep else None)


def play_service(plan, directory: Path, options: argparse.Namespace) -> dict[str, list[str]]:
    broken = service_run.play(plan, options.bug, directory / "story.log" if options.keep else None)
    if options.reduce:
        for law, found in broken.items():
            found[0] += f"\n      reduced: --set base=manual {service_run.reduced(plan, law, options.bug)}"
    return broken


# A subject has a function that draws a plan, and one that plays it and returns the violations by law.
SUBJECTS = {
    "handlers": (handler_plan.draw, play_handlers),
    "jobs": (deploy_plan.draw_with_deploy, play_jobs),
    "pipelines": (pipeline_plan.draw, lambda plan, directory, _: pipeline_run.play(plan, directory)),
    "real_pipelines": (pipeline_plan.draw_real, play_real_pipeline),
    "reuse": (reuse_plan.draw, play_reuse),
    "schedules": (schedule_plan.draw, lambda plan, *_: schedule_run.play(plan)),
    "pools": (job_plan.draw_simulated, play_pools),
    "services": (service_plan.draw, play_service),
    "studies": (study_plan.draw, play_study),
    "values": (value_plan.draw, play_values),
}
# These subjects play a batch of plans at once, and return the violations by seed. This function forms their batches.
BATCHERS = {"reuse": reuse_plan.split_into_batches}


def prepare_process() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent handles Ctrl-C.
    logging.disable(logging.ERROR)  # The jobs that are meant to fail would be reported.
    gc.freeze()  # Each simulation ends with a collection, which need not visit the imported modules.


def make_executor(options: argparse.Namespace) -> Executor:
    """Return threads that wait for real programs, or processes for the subjects that patch their interpreter."""
    cores = os.cpu_count() or 1
    if options.subject in ("jobs", "values", "real_pipelines", "handlers", "reuse"):
        return ThreadPoolExecutor(options.parallel or (2 * cores if options.subject == "jobs" else cores))
    return ProcessPoolExecutor(options.parallel or cores, get_context("spawn"), prepare_process)


def parse_change(text: str) -> tuple[str, object]:
    part, value = text.split("=")
    try:
        return part, json.loads(value)
    except ValueError:
        return part, None if value == "None" else value


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m laws.command", description=__doc__)
    add = parser.add_argument
    add("--subject", choices=SUBJECTS, default="jobs")
    add("--seeds", type=int, default=20, help="the number of seeds")
    add("--first-seed", type=int, default=int(time.time()) % 10**6 * 1000, help="the default depends on the time")
    add("--seed", type=int, nargs="+", help="play these seeds instead; name a seed twice to play it twice")
    add("--set", type=parse_change, nargs="+", action="extend", default=[], metavar="PART=VALUE", help="change plans")
    add("--keep", type=Path, metavar="DIRECTORY", help="keep each seed's plan, calls, outcomes and logs there")
    add("--parallel", type=int, help="the number of seeds that play at a time")
    add("--reduce", action="store_true", help="find the choices that make a service fail")
    add("--patience", type=float, default=Setup.patience_s, help="the seconds for which a rank may idle, at least")
    add("--against", metavar="REVISION", help="report what is worse than in this release, and check no laws")
    add("--broker-python", type=os.path.abspath, default=Setup.broker_python, help="the Python of another release")
    add("--pool-python", type=os.path.abspath, default=Setup.pool_python, help="the Python of another release")
    add("--bug", default="", metavar="MODULE:NAME", help="plant a bug, such as laws.jobs.bugs:ORDER")
    return parser


def repeating_command(seed: int, options: argparse.Namespace) -> str:
    words, parser = [sys.executable, "-P", "-m", "laws.command", "--seed", str(seed)], make_parser()
    for name in ("subject", "against", "patience", "broker_python", "pool_python", "bug"):
        if (value := getattr(options, name)) != parser.get_default(name):
            words += [f"--{name.replace('_', '-')}", str(value)]
    if options.set:
        words += ["--set", *(f"{part}={value}" for part, value in options.set)]
    return f"PYTHONPATH={shlex.quote(os.path.relpath(HERE.parent))} {shlex.join(words)}"


def split_into_batches(plans: list, subject: str) -> list[list]:
    return BATCHERS[subject](plans) if subject in BATCHERS else [[plan] for plan in plans]


def play_and_describe(batch: list, options: argparse.Namespace) -> list[tuple[list[str], str]]:
    """Play a batch, and return the names of the broken laws and a report for each plan. An exception fails them all."""
    _, play = SUBJECTS[options.subject]
    started_s = time.monotonic()
    with ExitStack() as stack:
        parent = options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))
        parent.mkdir(parents=True, exist_ok=True)
        directory = Path(tempfile.mkdtemp(prefix=f"{batch[0].seed}-", dir=parent.resolve()))
        try:
            if options.subject in BATCHERS:
                violations = play(batch, directory, options)
            else:
                violations = {plan.seed: play(plan, directory, options) for plan in batch}
        except Exception:
            violations = {plan.seed: {"error": [traceback.format_exc()]} for plan in batch}

    duration_s = time.monotonic() - started_s
    return [describe(plan, violations[plan.seed], duration_s, directory, options) for plan in batch]


def describe(
    plan, broken: dict[str, list[str]], duration_s: float, directory: Path, options: argparse.Namespace
) -> tuple[list[str], str]:
    lines = [f"{plan.seed} {'FAILED' if broken else 'holds'} {duration_s:.0f}s {plan}"]
    lines += [f"    {law} ({len(found)}): {found[0]}" for law, found in broken.items()]
    if broken:
        lines.append(f"    repeat: {repeating_command(plan.seed, options)}")
    if broken and options.keep:
        lines.append(f"    logs: {directory}")
    return [*broken], "\n".join(lines)


def compare_releases(plans: list, options: argparse.Namespace) -> int:
    """Report the seeds that do worse than on an earlier release, and return the exit status."""
    draw, _ = SUBJECTS[options.subject]
    with tempfile.TemporaryDirectory() as temporary:
        try:
            old = release.unpack(options.against, Path(temporary))
        except ValueError as error:
            make_parser().error(str(error))
        version, parent = old.read_version(), options.keep or Path(temporary)
        changes = {plan.seed: dict(options.set) | release.replace_new_choices(plan, version) for plan in plans}
        plans = [draw(seed, **parts) for seed, parts in changes.items()]
        parent.mkdir(parents=True, exist_ok=True)
        directory = Path(tempfile.mkdtemp(prefix=f"{options.subject}-", dir=parent.resolve()))
        findings = rounds.compare(plans, old, directory, options)
    verdicts = Counter(report_findings(plan, findings.get(plan.seed, {}), version, options) for plan in plans)
    print(
        f"Of {len(plans)} seeds, {verdicts['holds']} do as well as on {options.against}, "
        f"{verdicts['differs']} differ as intended, and {verdicts['FAILED']} have failed."
    )
    if options.keep:
        print(f"The logs are in {directory}.")
    return int(verdicts["FAILED"] > 0)


def report_findings(plan, findings: dict, version: tuple[int, ...], options: argparse.Namespace) -> str:
    """Print how a seed compares with the release `version`, and return the verdict."""
    verdict, lines = "differs" if findings else "holds", []
    for (pairing, name), finding in findings.items():
        lines.append(f"    {pairing}, {name}: {finding.text}")
        intention = None if pairing == rounds.OLD_CLIENTS else release.find_intention(name, version)
        if intention is not None:
            extent = f"up to {intention.ceiling:g} more for each job or message, and here {finding.excess:.2f}"
            lines.append(f"      intended: {intention.reason}; {extent}")
        if intention is None or finding.excess > intention.ceiling:
            verdict = "FAILED"
    if findings:
        lines.append(f"    repeat: {repeating_command(plan.seed, options)}")
    print(f"{plan.seed} {verdict} {plan}", *lines, sep="\n")
    return verdict


def main() -> int:
    parser = make_parser()
    options = parser.parse_args()
    of_real = ["patience", "broker_python", "pool_python"]
    unused = {"jobs": ["reduce"], "pools": ["reduce", "against", *of_real], "services": of_real}
    unused |= dict.fromkeys(("pipelines", "schedules"), ("reduce", "against", "bug", *of_real))
    unused |= dict.fromkeys(("studies", "handlers", "reuse"), ("reduce", "against", *of_real))
    for name in unused.get(options.subject, ["reduce", "against", "patience"]):
        if getattr(options, name) != parser.get_default(name):
            parser.error(f"--{name.replace('_', '-')} does not apply to {options.subject}")
    if options.against and (options.reduce or {options.broker_python, options.pool_python} != {sys.executable}):
        parser.error("--against cannot be combined with --reduce, --broker-python or --pool-python")
    draw, _ = SUBJECTS[options.subject]
    seeds = options.seed or range(options.first_seed, options.first_seed + options.seeds)
    try:
        plans = [draw(seed, **dict(options.set)) for seed in seeds]
    except ValueError as error:
        parser.error(str(error))
    logging.disable(logging.WARNING)  # The clients would report each restart of a broker.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.against:
        try:
            return compare_releases(plans, options)
        except KeyboardInterrupt:
            sys.exit("The run was interrupted.")
    executor, failures, held = make_executor(options), Counter(), 0
    try:
        batches = split_into_batches(plans, options.subject)
        for future in as_completed([executor.submit(play_and_describe, batch, options) for batch in batches]):
            for broken, report in future.result():
                print(report, flush=True)
                failures.update(broken)
                held += not broken
    except KeyboardInterrupt:
        print("The run was interrupted.")
    finally:
        interrupted.set()
        executor.shutdown(cancel_futures=True)
    print(f"{held} of {len(plans)} seeds hold.")
    if failures:
        print("Failures:", ", ".join(f"{law} {count}" for law, count in failures.most_common()))
        print("Add `--set PART=VALUE` to a command to change its plan, and `--keep DIRECTORY` to keep its logs.")
    return int(held < len(plans))


if __name__ == "__main__":
    sys.exit(main())
