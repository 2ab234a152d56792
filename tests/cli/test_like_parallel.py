"""`job run` prints what GNU parallel prints, byte for byte, whatever the size and the encoding of the output."""

import os
import resource
import shlex
import shutil
import subprocess

import pytest
from kit.desk import LIMIT_S, Desk

from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow

FILES = {
    "a.txt": b"one\ntwo\n", "b c.txt": b"no newline", "d/e.tar.gz": b"\x1b[31mred\x1b[0m\r\n\0\n", "empty": b"",
    "latin": "Grüße\n".encode("latin-1"), "long": b"".join(b"%d\n" % n for n in range(30_000)),
    "random": bytes(range(256)) * 12_000, "wide": "é".encode() * 40_001, "list": b"a.txt\nb c.txt\n",
    "numbers": b"1\n2\n", "nulls": b"a.txt\0two\nlines\0", "fake": b"x\n... 5 bytes left out ...\ny\xef\xbf\xbd",
}  # fmt: skip
NAMES = "a.txt 'b c.txt' d/e.tar.gz /x/y.z a.b/c d/ /top / a//b ./x ../y.z é.txt '$(x);*' 'a\"b' \"it's\" name."
LINES = [
    *(f"echo {place} ::: {NAMES}" for place in ("{}", "{.}", "{/}", "{//}", "{/.}", "{1}", "{1.}", "{1/}", "{1//}")),
    *(f"cat {{}} ::: {name}" for name in ("latin", "long", "random", "wide", "fake", "empty", "d/e.tar.gz")),
    "echo {1/.} ::: d/e.tar.gz", "echo {#} {} ::: a b c", "echo x{}y {}{} ::: a b", "echo --in={1} ::: a",
    "echo ::: a b",
    "echo {} {1.}.png ::: a.jpg", "echo {1} {2} ::: a b ::: 1 2", "echo {2}/{1.} {#} ::: a.c b.c ::: x y",
    "echo {} :::: list", "echo {1}-{2} :::: list numbers", "echo {1} {2} ::: a b :::: numbers",
    "echo {2} {1} :::: numbers ::: a b", "echo {} :::: - <list", "echo {} ::: '' a", "echo --mode eval {} ::: a",
    "cat {} ::: a.txt long 'b c.txt' random a.txt", "gzip -nc {} ::: long random", "wc -l {} ::: a.txt long",
    "grep -E 'o+$' {} ::: a.txt", "awk '{print $1}' {} ::: a.txt", "printf '%s|' {} ::: a b",
    "sh -c 'cat \"$1\" >&2' sh {} ::: long latin",
]  # fmt: skip
ONLY_LOCAL = ["cat {} <list", "echo <list", "-0 echo {} <nulls"]


@pytest.fixture(scope="module")
def files(tmp_path_factory, shared_daemon):
    made = Desk(tmp_path_factory.mktemp("parallel"), shared_daemon)
    (made.directory / "d").mkdir()
    for name, data in FILES.items():
        (made.directory / name).write_bytes(data)
    made.pool("--allow-commands")
    yield made
    made.close()


def shell(place, line, **more):
    done = subprocess.run(
        ["bash", "-c", line], cwd=place.directory, env=place.environment | {"PARALLEL_HOME": str(place.directory)},
        stdin=subprocess.DEVNULL, capture_output=True, timeout=LIMIT_S, **more,
    )  # fmt: skip
    return done.returncode, done.stdout, done.stderr


def job_run(place, how):
    return f"{shlex.join(PENSTOCK)} job run --queue {place.queue} {how}"


@pytest.mark.long
@pytest.mark.skipif(shutil.which("parallel") is None, reason="GNU parallel is not installed")
@pytest.mark.parametrize(
    ("how", "line"), [*(("--wait", it) for it in LINES), *(("--local", it) for it in [*ONLY_LOCAL, *LINES[-7::3]])]
)
def test_a_command_line_prints_what_gnu_parallel_prints(files, how, line):
    code, stdout, stderr = shell(files, f"{job_run(files, how)} {line}")
    stderr = stderr.partition(b"\n")[2] if stderr.startswith(b"results are kept for") else stderr
    assert (code, stdout, stderr) == shell(files, f"parallel --will-cite -k -q {line}")


@pytest.mark.long
def test_a_failed_command_keeps_its_output_and_so_does_one_without_wait(files):
    for name in "long", "random", "latin":
        assert shell(files, f"{job_run(files, '--wait')} sh -c 'cat {name}; exit 3'") == (3, FILES[name], b"")
    assert shell(files, f"{job_run(files, '--wait')} sh -c 'head -c 25000 long; exit 3'")[1] == FILES["long"][:25_000]
    for how in "--keep-output", "":
        id = shell(files, f"{job_run(files, how)} cat long")[1].decode().strip()
        code, stdout, stderr = shell(files, f"{shlex.join(PENSTOCK)} job result {id} --wait 1m --output")
        assert (code, stdout, stderr) == (0, FILES["long"], b"")
        assert files.client.job(id).result()["stdout"] == FILES["long"].decode()


@pytest.mark.long
def test_output_that_cannot_be_stored_is_reported_and_the_command_runs_once(tmp_path):
    with PrivateDaemon(settings='[storage]\nmax_value = "2MiB"\n') as daemon:
        place = Desk(tmp_path, daemon)
        try:
            place.pool("--allow-commands")
            line = "--max-failures 3 sh -c 'echo >> runs; head -c 3000000 /dev/zero'"
            code, _, stderr = shell(place, f"{job_run(place, '--wait')} {line}")
            assert (code, b"is incomplete" in stderr, b"max_value" in stderr) == (1, True, True), stderr
            assert ((tmp_path / "runs").read_text(), place.client.job(f"{place.queue}/0").status()) == ("\n", "done")
        finally:
            place.close()


@pytest.mark.long
def test_a_long_output_needs_little_memory(desk):
    line = f"{job_run(desk, '--local -j 1')} head -c 300000000 /dev/zero | wc -c"
    desk.write("peak.py", f"import resource, subprocess\nsubprocess.run({line!r}, shell=True)\n"
               "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)")  # fmt: skip
    size, peak_kb = map(int, shell(desk, f"{PENSTOCK[0]} peak.py")[1].split())
    assert (size, peak_kb < 200_000) == (300_000_000, True), peak_kb


def test_an_output_arrives_while_later_jobs_are_still_running(files):
    script = "echo $1; test $1 = 1 || until test -e seen; do sleep 0.1; done"
    line = f"{job_run(files, '--wait')} sh -c '{script}' sh {{}} ::: 1 2 | {{ read first; touch seen; cat; }}"
    assert shell(files, line)[:2] == (0, b"2\n")


@pytest.mark.long
def test_a_forgotten_list_is_refused(files):
    code, _, stderr = shell(files, f"ls | {job_run(files, '--dry-run')} touch {{}}.done")
    assert (code, b"--each-line -" in stderr) == (2, True)
    assert shell(files, f"ls | {job_run(files, '--dry-run')} grep 'a{{1}}' a.txt")[0] == 0


@pytest.mark.long_except("--wait")
@pytest.mark.parametrize("how", ["--wait", "--local -j 1"])
def test_an_array_stops_after_its_limit_of_dead_jobs(files, how):
    line = "--max-dead 2 --array 1-40 sh -c 'test $PENSTOCK_JOB_INDEX -le 2 && exit 4; exec sleep 600'"
    code, _, stderr = shell(files, f"{job_run(files, how)} {line}")
    assert (code, b"38 jobs were cancelled" in stderr, b"too many jobs of its array" in stderr) == (4, True, True)


@pytest.mark.long
def test_a_table_of_the_largest_size_is_submitted_in_little_memory(desk):
    with (desk.directory / "big.csv").open("w") as file:
        file.write("n,x,name\n")
        while file.tell() < 255 << 20:
            file.writelines(f"{n},{n}.25,{'a sample with a rather long name' * 3}\n" for n in range(1_000))
    desk.client.create_queue(desk.queue)
    words = [*PENSTOCK, "job", "submit", desk.queue, "--from", "big.csv", "--label", "name"]
    subprocess.run(
        words, cwd=desk.directory, env=desk.environment, check=True,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (1_500_000_000,) * 2),
    )  # fmt: skip
    os.remove(desk.directory / "big.csv")


@pytest.mark.long
def test_a_process_substitution_finishes_and_a_killed_background_process_is_reported(files):
    run = job_run(files, "--wait")
    assert shell(files, f"{run} bash -c 'seq 300000 | tee >(sort -nr | sed -n 1p >&2) >/dev/null'")[2] == b"300000\n"
    assert b"background processes were killed" in shell(files, f"{run} sh -c 'sleep 600 &'")[2]
