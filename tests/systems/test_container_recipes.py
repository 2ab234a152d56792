"""The recipes for containers work as the manual and deploy/ print them, as the image's user."""

import os
import re
import shutil

import pytest
from kit.examples import blocks, transcript
from kit.project import ROOT
from systems.engine import STRANGER, Engine

pytestmark = pytest.mark.slow

PAGE = "operating/deploying.md"
SQUARES = "from penstock import task\n@task(queue='squares')\ndef square(x): return x * x\n"
SUBMIT = """penstock job submit squares '{"x": 3}' --wait --timeout 60s"""


def find_block(text):
    (block,) = [block for block in blocks(PAGE) if block.language != "comment" and text in block.text]
    return block


def read_commands(text):
    """Return the commands of the block that contains `text`."""
    return [command.replace("HOST", "broker") for command, _ in transcript(find_block(text))]


def read_commented_commands(name):
    """Return the commands in the comments of a file in deploy/."""
    text = re.sub(r"\\\n#\s*", "", (ROOT / "deploy" / name).read_text())
    return [command.replace("HOST", "broker") for command in re.findall(r"(?m)^#   (\S.*)", text)]


def find_inline_command(start):
    return re.search(rf"`({start}[^`]*)`", (ROOT / "docs" / PAGE).read_text())[1]


@pytest.fixture(params=["rootless", "as-root"])
def engine(request, tmp_path):
    """An engine that has the image, in a directory with the files of the page's first section."""
    if os.geteuid() != 0 or not shutil.which("ip"):
        pytest.skip("namespaces with several users need root and iproute2")
    with Engine(tmp_path, is_rootless=request.param == "rootless") as engine:
        engine.add_file("deploy/Containerfile", (ROOT / "deploy/Containerfile").read_text())
        engine.type(read_commands("deploy/Containerfile")[0])
        engine.type(find_inline_command("penstock init conf"))
        engine.add_file("conf/daemon.toml", find_block("# conf/daemon.toml").text)
        engine.add_file("squares.py", SQUARES)
        yield engine


def log_in(engine):
    engine.wait_for_log("penstock", "the first user is")
    address, password = engine.type(read_commands("deploy/Containerfile")[-1]).split()
    engine.type(f"penstock login {address} --user admin --password-stdin --timeout 60s", password)


def remove_container(engine):
    engine.type(find_inline_command("podman stop"))
    engine.type(find_inline_command("podman rm"))


@pytest.mark.long
def test_one_login_and_one_volume_serve_each_recipe_in_turn(engine):
    engine.type(read_commands("deploy/Containerfile")[1])
    log_in(engine)
    assert engine.check_health("penstock") == "ok\n"
    remove_container(engine)

    for command in read_commented_commands("Containerfile"):
        engine.type(command)
    engine.wait_for_log("penstock", "ready for squares")
    assert engine.type("podman exec penstock id -u") == "7470\n"
    assert engine.type(SUBMIT) == "9\n"
    assert engine.type("find app conf -readable -o -prune -false", user=STRANGER) == ""
    engine.add_file("squares.py", SQUARES.replace("x * x", "x + x"))
    engine.type("cp squares.py app")
    engine.type("penstock pool restart")
    assert engine.type(SUBMIT) == "6\n"
    remove_container(engine)

    engine.type("rm -r app")
    engine.add_file("squares.py", SQUARES.replace("x * x", "-x * x"))
    engine.add_file("app/Containerfile", find_block("FROM penstock").text)
    for command in read_commands("app/Containerfile"):
        engine.type(command)
    engine.type(re.sub(r"penstock:[\d.]+", "squares", read_commands("deploy/Containerfile")[1]))
    engine.wait_for_log("penstock", "ready for squares")
    assert engine.type(SUBMIT) == "-9\n"
    assert engine.check_health("penstock") == "ok\n"
    assert not [*engine.images["squares"].root.rglob("*.key_secret")]


@pytest.mark.long
def test_a_directory_that_is_closed_to_the_user_of_the_image_gets_an_error_with_the_remedy(engine):
    engine.type(read_commented_commands("Containerfile")[-1].replace("./app", "./conf"))
    engine.wait_for_log("penstock", "the user 7470 cannot enter the working directory")
    assert "chown or chgrp" in engine.read_log("penstock")


@pytest.mark.long
def test_the_commands_in_the_compose_file_start_a_cluster_and_log_in(engine, request):
    text = (ROOT / "deploy/compose.yaml").read_text()
    engine.add_file("compose.yaml", text)
    commands = read_commented_commands("compose.yaml")
    if "as-root" in request.node.name:  # Follow the file's advice for Docker.
        commands = [command.replace(":U,", ":") for command in commands]
        commands.insert(1, re.search(r"`(sudo [^`]*)`", text)[1])

    outputs = [engine.type(command) for command in commands]
    roles = [line.split("\t")[1] for line in outputs[-1].splitlines()]
    assert len(roles) == 3
    assert "primary" in roles
    assert engine.type("find cluster/* -readable -o -prune -false", user=STRANGER) == ""

    # Kubernetes does this to a volume, and so to the login that is stored there.
    engine.type("podman compose exec node-1 chmod -R g+rwX /var/lib/penstock/.config")
    assert engine.check_health("node-1") == "ok\n"
