"""`make bench-slurm`: run 200 calls of 0.1 s from a login node, beside submitit and dask-jobqueue.

It uses the two-node Slurm of the tests, which needs root. Each system may use both nodes, with four CPUs each. The time
runs from the start of the script's process to its last result.
"""

import time
from importlib.util import find_spec

import click
from cells import format_cell
from hpc.site import Site, why_not
from kit.waiting import wait_until

TITLES = {"penstock": "`Executor.cluster`", "submitit": "submitit", "dask_jobqueue": "dask-jobqueue"}
CALL = """
import time

def call(number):
    time.sleep(0.1)
    return number

def report(results):
    assert results == list(range(200))
    open("ended", "w").write(str(time.time()))

if __name__ == "__main__":
"""
SCRIPTS = {
    "penstock": """
    import penstock, shutil
    with penstock.Executor.cluster("study", time="10m", cpus=4, max_nodes=2) as executor:
        report(list(executor.map(call, range(200))))
    shutil.rmtree("study")
""",
    # One batch job for each call would be far slower, so its documentation advises sequences of calls.
    "submitit": """
    import submitit
    executor = submitit.AutoExecutor("logs")
    executor.update_parameters(timeout_min=10, cpus_per_task=1)
    sequences = [submitit.helpers.FunctionSequence() for _ in range(8)]
    for number in range(200):
        sequences[number // 25].add(call, number)
    report([result for job in executor.submit_array(sequences) for result in job.result()])
""",
    "dask_jobqueue": """
    import dask_jobqueue, distributed
    settings = {"cores": 4, "processes": 4, "memory": "1GiB", "walltime": "00:10:00"}
    with dask_jobqueue.SLURMCluster(**settings, scheduler_options={"dashboard": False}) as cluster:
        cluster.scale(jobs=2)
        with distributed.Client(cluster) as client:
            report(client.gather(client.map(call, range(200))))
""",
}


def seconds_of(site: Site, name: str) -> float:
    wait_until(lambda: not site.ok("head", "squeue -h"), "free nodes")
    site.ok("head", "cat > script.py", CALL + SCRIPTS[name])
    began = time.time()
    return float(site.ok("head", "python script.py >output && cat ended")) - began


@click.command(help=__doc__)
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="The table has their medians.")
def main(rounds: int) -> None:
    if reason := why_not():
        click.echo(f"Slurm is left out: {reason}", err=True)
        return
    names = [name for name in SCRIPTS if find_spec(name)]
    with Site(is_guest=True) as site:
        runs = [{name: seconds_of(site, name) for name in names} for _ in range(rounds)]
    click.echo("| | 200 calls of 0.1 s from a login node |\n|---|--:|")
    for name in names:
        click.echo(f"| {TITLES[name]} | {format_cell([run[name] for run in runs], ' s')} |")


if __name__ == "__main__":
    main()
