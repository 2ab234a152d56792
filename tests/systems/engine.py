"""Stands in for Podman and Docker, and runs their commands in namespaces. Needs root.

It follows the manuals of podman-run, of Containerfiles and of Compose in what decides who can read a file:

- A rootless engine maps root in the container to the person who runs it, and the other ids to subordinate ids. An
  engine that runs as root maps no ids.
- A bind mount keeps owners and modes. With the option U, the container's user gets all its files.
- A new volume gets the owner and the mode of the image's directory.
- COPY keeps modes, and gives the files to root unless it has --chown.

The base image is this machine's /usr, and /opt/penstock is the environment of the tests, so nothing is downloaded. All
containers share one private network. An option that this module does not know fails the test.
"""

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

import yaml
from kit.project import ROOT
from kit.waiting import wait_until

PERSON = 61_000  # The user and group id of the person who types the commands.
STRANGER = 61_001
SUBORDINATE = 200_000  # The first of the person's subordinate ids.
HOSTS = {"broker": "10.89.0.1", "node-1": "10.89.0.2", "node-2": "10.89.0.3", "node-3": "10.89.0.4"}
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
LIMIT_S = 120


@dataclass
class Image:
    """The files and settings of an image. A container is a copy with mounts: (source, target, options)."""

    root: Path
    user: str = "0"
    workdir: str = "/"
    variables: dict[str, str] = field(default_factory=lambda: {"PATH": PATH})
    entrypoint: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    health_check: str = ""
    mounts: list[tuple[Path, str, list[str]]] = field(default_factory=list)

    def inside(self, path):
        return self.root / str(path).lstrip("/")

    def find_account(self):
        """Return the user id, the group id and the home directory of the user."""
        rows = [line.split(":") for line in self.inside("/etc/passwd").read_text().splitlines()]
        row = next(row for row in rows if self.user in (row[0], row[2]))
        return int(row[2]), int(row[3]), row[5]


class Engine(ExitStack):
    """Runs the command lines of a person whose working directory is `home`."""

    def __init__(self, directory, is_rootless):
        super().__init__()
        self._directory, self._is_rootless = directory, is_rootless
        self.home = directory / "home"
        self.images, self.containers, self._processes = {}, {}, {}

    def __enter__(self):
        self._holder = self._hold_namespaces()
        self.home.mkdir(mode=0o755)
        os.chown(self.home, PERSON, PERSON)
        self._host = self._create_base(owner=0)
        self._host.mounts.append((self.home, "/project", []))
        with self._host.inside("/etc/passwd").open("a") as file:
            file.writelines(f"user{id}:x:{id}:{id}::/project:/bin/sh\n" for id in (PERSON, STRANGER))
        self._host.workdir = "/project"
        self._host.variables["PATH"] = f"/opt/penstock/bin:{PATH}"
        return self

    def type(self, line, stdin="", user=PERSON):
        """Run a command line or a pipeline, which must succeed, and return its output."""
        for part in re.sub(r"\s*\\\n\s*", " ", line).split(" | "):
            program, *words = shlex.split(part)
            if program == "podman":
                stdin = getattr(self, f"_{words[0]}")(words[1:], stdin)
            elif program == "sudo":
                stdin = self._call(self._host, words, stdin)
            else:
                stdin = self._call(replace(self._host, user=str(user)), ["sh", "-c", part], stdin)
        return stdin

    def check_health(self, name):
        return self._call(self.containers[name], ["sh", "-c", self.containers[name].health_check])

    def read_log(self, name):
        return (self._directory / f"{name}.log").read_text()

    def wait_for_log(self, name, text):
        wait_until(lambda: self._processes[name].poll() is not None or text in self.read_log(name), f"{name}: {text}")
        assert text in self.read_log(name), self.read_log(name)

    def _hold_namespaces(self):
        """Start the process that owns the user namespace and the network of all containers."""
        command = ["unshare", "--user", "--net", "sh", "-c", "echo && exec cat"]
        holder = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline()
        id_map = f"0 {PERSON} 1\n1 {SUBORDINATE} 65536\n" if self._is_rootless else "0 0 65536\n"
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{name}").write_text(id_map)
        steps = "link set lo up\n" + "".join(f"address add {address}/32 dev lo\n" for address in HOSTS.values())
        subprocess.run(
            ["nsenter", f"--target={holder.pid}", "--net", "ip", "-batch", "-"], input=steps.encode(), check=True
        )
        return holder

    def _map_id(self, id):
        if not self._is_rootless:
            return id
        return SUBORDINATE + id - 1 if id else PERSON

    def _chown(self, path, user, group):
        subprocess.run(["chown", "-hR", f"{self._map_id(user)}:{self._map_id(group)}", path], check=True)

    def _name_root(self):
        return self._directory / f"root-{len([*self._directory.glob('root-*')])}"

    def _copy(self, image):
        root = self._name_root()
        subprocess.run(["cp", "-a", image.root, root], check=True)
        return replace(image, root=root, variables={**image.variables}, mounts=[*image.mounts])

    def _create_base(self, owner):
        image = Image(self._name_root())
        system = [Path("/", name) for name in ("usr", "bin", "sbin", "lib", "lib64", "dev", "proc", "sys")]
        shared = [*filter(Path.exists, system), Path(sys.base_prefix), Path(sys.prefix), ROOT]
        image.mounts = [(path, str(path), []) for path in shared]
        for path in ("/etc", "/opt", "/tmp", "/var/lib", *shared):
            image.inside(path).mkdir(parents=True, exist_ok=True)
        image.inside("/opt/penstock").symlink_to(sys.prefix)
        hosts = "".join(f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **HOSTS}.items())
        files = {"passwd": "root:x:0:0::/:/bin/sh\n", "group": "root:x:0:\n", "hosts": hosts}
        files |= {"login.defs": "USERGROUPS_ENAB yes\n", "nsswitch.conf": "hosts: files\n"}
        for name, text in files.items():
            image.inside(f"/etc/{name}").write_text(text)
        subprocess.run(["chmod", "-R", "a+rX", image.root], check=True)
        subprocess.run(["chown", "-hR", f"{owner}:{owner}", image.root], check=True)
        image.inside("/tmp").chmod(0o1777)
        return image

    def _build_command(self, image, words):
        """Return the command that runs `words` with the mounts and as the user of `image`."""
        steps = []
        for source, target, options in image.mounts:
            image.inside(target).mkdir(parents=True, exist_ok=True)
            steps.append(["mount", "--rbind", str(source), str(image.inside(target))])
            if "ro" in options:
                steps.append(["mount", "-o", "remount,bind,ro", str(image.inside(target))])
        user, group, home = image.find_account()
        enter = ["exec", "nsenter", f"--target={self._holder.pid}", "--net"]
        if image.root != self._host.root:
            enter.append("--user")
        enter += [
            f"--root={image.root}",
            f"--wd={image.inside(image.workdir)}",
            f"--setuid={user}",
            f"--setgid={group}",
        ]
        variables = [f"{name}={value}" for name, value in {"HOME": home, **image.variables}.items()]
        steps.append([*enter, "setpriv", "--pdeathsig=KILL", "env", "-i", *variables, *words])
        return ["unshare", "--mount", "sh", "-c", " && ".join(map(shlex.join, steps))]

    def _call(self, image, words, stdin=""):
        command = self._build_command(image, words)
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=LIMIT_S, umask=0o022)
        assert done.returncode == 0, f"{shlex.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def _build(self, words, stdin):
        parser = argparse.ArgumentParser()
        for name in ("--format", "-f", "-t", "context"):
            parser.add_argument(name)
        arguments = parser.parse_args(words)
        text = re.sub(r"\\\n\s*", "", (self.home / arguments.f).read_text())
        steps = re.findall(r"(?m)^([A-Z]+) (.*)", text)
        last_stage = max(index for index, (name, _) in enumerate(steps) if name == "FROM")
        base = self.images.get(steps[last_stage][1])
        image = self._copy(base) if base else self._create_base(self._map_id(0))
        for name, value in steps[last_stage + 1 :]:
            self._apply_step(image, name, value, self.home / arguments.context)
        self.images[arguments.t] = image
        return ""

    def _apply_step(self, image, name, value, context):
        match name, shlex.split(value):
            case ("RUN", ["apt-get" | "pip", *_]) | ("COPY", ["--from=build", *_]) | ("EXPOSE" | "VOLUME", _):
                pass
            case "RUN", _:
                self._call(image, ["sh", "-c", value])
            case "COPY", [*options, ".", target]:
                user, group = "".join(options).removeprefix("--chown=").split(":") if options else (0, 0)
                for source in context.iterdir():
                    subprocess.run(["cp", "-a", source, image.inside(target)], check=True)
                    self._chown(image.inside(target) / source.name, int(user), int(group))
            case "ENV", pairs:
                image.variables |= dict(pair.replace("$PATH", PATH).split("=") for pair in pairs)
            case "USER", [user]:
                image.user = user
            case "WORKDIR", [path]:
                image.workdir = path
            case "HEALTHCHECK", _:
                image.health_check = value.partition("CMD ")[2]
            case "ENTRYPOINT", _:
                image.entrypoint = [word for word in json.loads(value) if word not in ("tini", "--")]
            case "CMD", _:
                image.command = json.loads(value)
            case _:
                raise AssertionError(f"unknown step: {name} {value}")

    def _run(self, words, stdin):
        parser = argparse.ArgumentParser()
        for name in ("-d", "--rm"):
            parser.add_argument(name, action="store_true")
        for name in ("--name", "-p", "--user", "--entrypoint", "image"):
            parser.add_argument(name)
        parser.add_argument("-v", action="append", default=[])
        parser.add_argument("command", nargs=argparse.REMAINDER)
        arguments = parser.parse_args(words)

        container = self._copy(self.images[arguments.image])
        container.user = arguments.user or container.user
        for volume in arguments.v:
            self._add_volume(container, *volume.split(":"))
        entrypoint = [arguments.entrypoint] if arguments.entrypoint else container.entrypoint
        command = [*entrypoint, *(arguments.command or container.command)]
        if not arguments.d:
            return self._call(container, command)

        assert arguments.name not in self.containers
        self.containers[arguments.name] = container
        with (self._directory / f"{arguments.name}.log").open("w") as log:
            command = self._build_command(container, command)
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, umask=0o022)
        self._processes[arguments.name] = process
        self.callback(process.wait, LIMIT_S)
        self.callback(process.terminate)
        return ""

    def _add_volume(self, container, source, target, option_text="rw"):
        options = option_text.split(",")
        assert {*options} <= {"rw", "ro", "z", "U"}
        path = self.home / source if source.startswith(".") else self._directory / f"volume-{source}"
        if not source.startswith(".") and not path.exists():
            subprocess.run(["cp", "-a", container.inside(target), path], check=True)
        if "U" in options:
            self._chown(path, *container.find_account()[:2])
        container.mounts.append((path, target, options))

    def _exec(self, words, stdin):
        return self._call(self.containers[words[0]], words[1:], stdin)

    def _stop(self, words, stdin):
        _, seconds, name = words
        self._processes[name].terminate()
        assert self._processes[name].wait(int(seconds)) == 0, self.read_log(name)
        return ""

    def _rm(self, words, stdin):
        (name,) = words
        assert self._processes[name].poll() is not None
        del self.containers[name]
        return ""

    def _compose(self, words, stdin):
        if words[0] == "exec":
            return self._exec(words[2:] if words[1] == "-T" else words[1:], stdin)
        assert words == ["up", "-d"]
        for name, service in yaml.safe_load((self.home / "compose.yaml").read_text())["services"].items():
            self._run(["-d", "--name", name, *(f"-v{volume}" for volume in service["volumes"]), service["image"]], "")
        return ""

    def add_file(self, name, text):
        """Write a file as the person does. An existing file keeps its owner and its mode."""
        self.type(f"mkdir -p $(dirname {name}) && cat >{name}", text)
