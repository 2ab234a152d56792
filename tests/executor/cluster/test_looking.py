"""`penstock look` shows a study, whether its script is running or not, and never disturbs the script."""

import json
import subprocess
import sys
import time
import urllib.parse
import urllib.request

import pytest
from kit.desk import PENSTOCK
from kit.waiting import wait_until

pytestmark = pytest.mark.slow

SCRIPT = """
import os, time, penstock

def invert(number):
    print("inverting", number)
    return 1 / number

def wait():
    os.mkdir("waiting")
    while not os.path.exists("gate"):
        time.sleep(0.02)
    return "waited"

with penstock.Executor.local("study", max_workers=1) as executor:
    [executor.submit(invert, number).exception() for number in (0, 1)]
    print(executor.submit(wait).result())
"""


def look_at_everything(desk, last):
    def look(*words, code=0):
        return desk.penstock("look", "study", *words, code=code)

    assert [line.split("\t")[1] for line in look("job", "list", "functions").stdout.splitlines()] == [
        last,
        "done",
        "dead",
    ]
    assert "ZeroDivisionError" in look("job", "show", "functions/0").stdout
    assert "inverting 1" in look("job", "log", "functions/1").stdout
    assert "ZeroDivisionError" in look("job", "stats", "functions/0-2").stdout
    look("job", "timeline", "functions/0-2", "--out", f"{last}.html")
    assert "functions" in look("top", "--once").stdout
    words = [*PENSTOCK, "look", "study", "job", "debug", "functions/0"]
    debugged = subprocess.run(words, cwd=desk.directory, input="p number + 41\n", capture_output=True, text=True)
    assert "(Pdb) 41" in debugged.stdout, debugged.stderr
    assert desk.run(*PENSTOCK, "study", "show", "study").stdout
    refused = subprocess.run([*words[:-3], "job", "cancel", "functions/2"], cwd=desk.directory, capture_output=True)
    assert b"change" in refused.stderr


@pytest.mark.long
def test_the_commands_work_during_and_after_the_script_and_do_not_keep_it_from_running(desk):
    path = desk.write("study.py", SCRIPT)
    with subprocess.Popen([sys.executable, path], cwd=desk.directory, stdout=subprocess.PIPE, text=True) as script:
        try:
            wait_until(lambda: "running" in looked(desk), "the last call to run")
            look_at_everything(desk, "running")
            page = console(desk, "early.log")
            assert b"running" in page("/jobs/functions/2")
        finally:
            desk.write("gate", "")
        assert script.communicate()[0].split("\n") == ["inverting 0", "inverting 1", "waited", ""]
    look_at_everything(desk, "done")
    assert b"done" in page("/jobs/functions/2")
    assert "the script has ended" in (desk.directory / "early.log").read_text()
    assert b"functions" in console(desk, "late.log")("/")
    desk.python("import penstock\nassert penstock.Executor.local('study').submit(abs, -1).result() == 1")


def console(desk, name):
    """Start the console of the study, and return a function that fetches a page."""
    log, browser = desk.directory / name, urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
    with log.open("w") as file:
        words = [*PENSTOCK, "look", "study", "web", "--listen", "127.0.0.1:0"]
        desk.pools.append(subprocess.Popen(words, cwd=desk.directory, stdout=file, stderr=file))
    url = wait_until(lambda: [word for word in log.read_text().split() if word.startswith("http")], "the console")[0]

    def page(path):
        with browser.open(urllib.parse.urljoin(url, path)) as reply:
            return reply.read()

    page("")
    return page


def looked(desk):
    words = [*PENSTOCK, "look", "study", "job", "status", "functions/2"]
    is_there = (desk.directory / "waiting").exists()
    return subprocess.run(words, cwd=desk.directory, capture_output=True, text=True).stdout if is_there else ""


@pytest.mark.long
def test_statistics_count_the_saved_part_of_an_interrupted_call_as_useful(desk):
    def wasted(saves):
        desk.python(f"""
            import os, time, penstock

            def work(saves):
                if not os.path.exists("failed-{saves}"):
                    open("failed-{saves}", "w").close()
                    time.sleep(2.5)
                    if saves:
                        penstock.current_job().save("all but the end")
                    raise ValueError("the node has a bad day")

            with penstock.Executor.local("study", max_failures=2, retry_delay=0) as executor:
                executor.submit(work, {saves}).result()
        """)
        stats = desk.penstock("look", "study", "job", "stats", f"functions/{int(saves)}")
        return "did not succeed" in stats.stdout + stats.stderr

    assert [wasted(False), wasted(True)] == [True, False]
    stats = json.loads(desk.penstock("look", "study", "job", "stats", "functions/1", "--json").stdout)
    assert min(stats["seconds"]["max"], stats["slowest"][0]["seconds"]) > 2


@pytest.mark.long
@pytest.mark.parametrize("saves", [True, False])
def test_the_time_of_a_call_counts_although_its_script_was_killed(desk, saves):
    script = f"""
        import os, signal, time, penstock

        def work(script):
            time.sleep(3)
            if {saves}:
                penstock.current_job().save("three seconds of work")
            os.kill(script, signal.SIGKILL)
            time.sleep(100)

        penstock.Executor.local("study").submit(work, os.getpid()).result()
    """
    desk.run(sys.executable, desk.write("killed.py", script), code=-9)
    desk.python("import penstock\nassert penstock.Executor.local('study').submit(abs, -1).result() == 1")
    (run,) = json.loads(desk.penstock("look", "study", "--json", "job", "show", "functions/0").stdout)["runs"]
    assert 2.5 < run["seconds"] < 100
    assert "is a pickle" in desk.penstock("look", "study", "job", "result", "functions/1").stderr


def test_looking_at_another_directory_says_which_one_to_give(desk):
    assert "the directory that a script has passed to its executor" in desk.penstock("look", ".", "top", code=1).stderr


@pytest.mark.long
def test_the_time_between_a_crash_and_the_next_run_is_not_counted_as_work(desk):
    script = """
        import os, subprocess, time, penstock

        def work(script, helper):
            time.sleep(3)
            penstock.current_job().save("three seconds of work")
            os.system(f"kill -9 {script} {helper}")
            time.sleep(100)

        executor = penstock.Executor.local("study")
        helper = int(subprocess.check_output(["pgrep", "-P", str(os.getpid()), "-f", "penstock"]))
        executor.submit(work, os.getpid(), helper).result()
    """
    desk.run(sys.executable, desk.write("killed.py", script), code=-9)
    crashed = time.time()
    desk.python("import penstock\nassert penstock.Executor.local('study').submit(abs, -1).result() == 1")
    (run,) = json.loads(desk.penstock("look", "study", "--json", "job", "show", "functions/0").stdout)["runs"]
    assert run["started_at"] + 2.5 < run["ended_at"] < crashed + 0.1
