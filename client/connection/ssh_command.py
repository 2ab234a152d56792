"""The ssh command line that reaches a broker on another machine, and the interpretation of its failures.

If `ssh HOST` works for the user, this command must work too. Options on the command line override the user's
configuration, so most are passed only after `ssh -G` has shown that they are needed.
"""

import os
import shlex
import subprocess
from collections.abc import Mapping
from typing import Final

from ...common.errors import InvalidArgument, NotFound, PenstockError, Unauthenticated
from ...common.text.ssh_addresses import SshAddress

# the remote relay prints this first; any earlier output comes from the login shell
RELAY_MARK: Final = b"\npenstock relay 1\n"
# the remote relay prints this last, to distinguish a clean close from a broken connection
FAREWELL: Final = b"\npenstock relay ends\n"
# exit codes of the remote script
NO_DIRECTORY = 72
NO_PROGRAM = 69
CANNOT_START: Final = (126, 127)  # exit codes of a shell or of the dynamic loader
SSH_FAILED: Final = 255
LOGIN_S: Final = 150  # the time for a person to answer ssh's prompts; most servers allow 120 s
CONNECT_S: Final = 10
ALIVE_S: Final = 15
# This command prefix makes ssh ignore Ctrl-C and the signals of batch jobs, because the program may still need the
# broker while it shuts down. SIGTERM is not ignored, because this ssh may become a shared connection (ControlMaster),
# which must exit when the machine shuts down.
IGNORE_SIGNALS_PREFIX: Final = ("/bin/sh", "-c", "trap '' INT QUIT USR1 USR2; exec \"$@\"", "sh")
# The remote script. The login shell may not be POSIX, so the script is one quoted line for /bin/sh. Its first output
# shows that the login has succeeded. If `penstock` is missing or cannot be loaded, the script takes the search paths of
# a login shell, which may have loaded modules. csh and tcsh accept -l only as their sole argument.
REMOTE_SCRIPT: Final = (
    'echo; cd "${1:-.}" || exit 72; [ -z "$3" ] || export PENSTOCK_CONTEXT="$3"; program=$2; shift 3; '
    'as_after_login() { ask="echo; exec /usr/bin/env"; shell=${SHELL:-/bin/sh}; '
    'found=$({ "$shell" -lc "$ask" </dev/null || echo "$ask" | "$shell" -l; } 2>/dev/null); '
    "for name in LD_LIBRARY_PATH PYTHONPATH PATH; do "
    'value=$(printf %s "$found" | sed -n "s/^$name=//p" | tail -n 1); '
    '[ -z "$value" ] || export "$name=$value"; done; }; '
    'case $program in "~/"*) program=$HOME/${program#"~/"} ;; esac; '
    '[ -n "$program" ] || program=$(command -v .venv/bin/penstock || echo penstock); '
    'if command -v "$program" >/dev/null; then "$program" "$@"; code=$?; [ $code = 127 ] || exit $code; fi; '
    'as_after_login; command -v "$program" >/dev/null || exit 69; exec "$program" "$@"'
)
MANUAL_LOGIN_HINT: Final = (
    "log in by hand first to see what it asks for: {}; a program that is not at a terminal needs a key, an agent or "
    "a shared connection (ControlMaster)"
)
WOULD_ASK: Final = "a jump host asks for input"
REFUSALS: Final = ("Permission denied", "Host key verification failed", "Too many authentication failures", WOULD_ASK)

Settings = Mapping[str, str]  # the output of `ssh -G`, whose keys are in lower case


def read_ssh_settings(address: SshAddress, may_ask: bool) -> Settings:
    """Return the user's ssh configuration for a host. If ssh cannot read it, the login will report why."""
    try:
        output = _query(address, may_ask, "-G").stdout.decode(errors="replace")
    except subprocess.TimeoutExpired:
        return {}
    return {key: value for key, _, value in (line.partition(" ") for line in output.splitlines())}


def has_proxy(settings: Settings) -> bool:
    """Return whether ssh connects through a jump host or another command."""
    return any(settings.get(key, "none") != "none" for key in ("proxyjump", "proxycommand"))


def is_shared(address: SshAddress) -> bool:
    """Return whether a shared connection (ControlMaster) to the host exists, even if its network is gone."""
    try:
        return _query(address, False, "-O", "check").returncode == 0
    except subprocess.TimeoutExpired:
        return True  # only the process of a shared connection can keep ssh waiting


def _query(address: SshAddress, may_ask: bool, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run an ssh command that does not log in. It still runs the `Match exec` commands of the configuration."""
    return subprocess.run(
        _build_argv(address, *arguments),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        timeout=LOGIN_S if may_ask else CONNECT_S,
        start_new_session=not may_ask,  # A new session has no terminal on which to prompt.
        check=False,
    )


def build_ssh_command(
    address: SshAddress, may_ask: bool, verb: str = "relay", settings: Settings | None = None, may_share: bool = True
) -> list[str]:
    """Return the local command line that runs `penstock VERB` on the remote machine.

    With `may_ask`, ssh may prompt for a password or about a host key. Without `may_share`, it opens a connection of its
    own. If `settings` is None, the function runs ssh to read them.
    """
    options = _choose_options(read_ssh_settings(address, may_ask) if settings is None else settings)
    options += [] if may_ask else ["BatchMode=yes"]
    options += [] if may_share else ["ControlPath=none"]

    # The script changes to the address's directory, so "." tells the relay to use the broker that was started there.
    penstock_args = [verb, *(["."] if verb == "relay" and address.folder else [])]
    remote_argv = [
        "/bin/sh",
        "-c",
        REMOTE_SCRIPT,
        "penstock",  # This becomes $0 of the script, and the next three become $1 to $3.
        address.folder,
        address.penstock,
        address.context,
        *penstock_args,
    ]
    # -T turns off the remote terminal, and each option needs its own -o.
    return [
        *_build_argv(address, "-T", *(word for option in options for word in ("-o", option))),
        f"exec {shlex.join(remote_argv)}",
    ]


def _choose_options(settings: Settings) -> list[str]:
    """Return the ssh options that the connection needs in addition to the user's `settings`, each as NAME=VALUE."""
    options = ["ClearAllForwardings=yes", "PermitLocalCommand=no"]
    if "remotecommand" in settings:  # OpenSSH before 7.6 refuses this option
        options.append("RemoteCommand=none")

    # Through a jump host, this timeout would include the time for typing its password.
    if settings.get("connecttimeout") == "none" and not has_proxy(settings):
        options.append(f"ConnectTimeout={CONNECT_S}")

    # This ends an ssh whose network is gone; the session notices the loss much sooner. The product of the two numbers
    # also limits each step of the login, such as the wait for a second factor.
    if settings.get("serveraliveinterval") == "0":
        options += [f"ServerAliveInterval={ALIVE_S}", f"ServerAliveCountMax={LOGIN_S // ALIVE_S}"]

    # Other sessions may come to share this connection. ControlPersist moves it into a background process, so that they
    # survive the end of our ssh.
    if settings.get("controlmaster", "false") != "false" and settings.get("controlpersist") == "no":
        options.append("ControlPersist=1")
    return options


def _build_argv(address: SshAddress, *arguments: str) -> list[str]:
    return [
        *(IGNORE_SIGNALS_PREFIX if os.name == "posix" else ()),
        "ssh",
        *arguments,
        *_user_and_port(address),
        "--",
        address.host,
    ]


def format_manual_command(address: SshAddress, *arguments: str) -> str:
    """Return an ssh command for the user to type."""
    return shlex.join(["ssh", *arguments, *_user_and_port(address), address.host])


def _user_and_port(address: SshAddress) -> list[str]:
    return [*(("-l", address.user) if address.user else ()), *(("-p", address.port) if address.port else ())]


def was_unreachable(settings: Settings, stderr: str) -> bool:
    """Return whether ssh failed before any server could ask the user something."""
    signs = ["ssh: connect to host", "ssh: Could not resolve hostname"]
    signs += [] if has_proxy(settings) else ["_exchange_identification", "banner exchange"]
    return any(sign in stderr for sign in signs)


def explain_failure(address: SshAddress, code: int, stderr: str) -> tuple[str, PenstockError | None]:
    """Explain a failed login from ssh's exit code and stderr.

    Return (reason, error). The error is None if the failure may be temporary, so that another attempt makes sense.
    """
    lines = [*dict.fromkeys(line.strip() for line in stderr.splitlines() if line.strip())]  # without duplicates
    # By default, the last two lines of stderr are the reason.
    reason = "; ".join(lines[-2:]) or f"ssh ended with exit code {code}"
    if code == SSH_FAILED:
        return _explain_ssh_failure(address, stderr, lines, reason)
    return _explain_remote_failure(address, code, lines, reason)


def _explain_ssh_failure(
    address: SshAddress, stderr: str, lines: list[str], reason: str
) -> tuple[str, PenstockError | None]:
    """Return (reason, permanent error or None) for a failure of ssh itself, given the distinct `lines` of `stderr`."""
    if "Could not resolve hostname" in stderr:
        return reason, NotFound(reason, "check the host name, your ssh configuration and this machine's network")
    if "bad configuration options" in stderr:
        return reason, InvalidArgument(f"ssh cannot read its configuration: {reason}", "correct that line")

    # A refused login is permanent. Any other failure of ssh may be temporary.
    refusal_lines = [line for line in lines if any(refusal in line for refusal in REFUSALS)]
    if not refusal_lines:
        return reason, None
    if refusal_lines[-1] not in reason:  # after a jump host's refusal, ssh also reports the closed connection
        reason = refusal_lines[-1]
    hint = MANUAL_LOGIN_HINT.format(format_manual_command(address))
    return reason, Unauthenticated(f"ssh cannot log in to {address.host}: {reason}", hint)


def _explain_remote_failure(
    address: SshAddress, code: int, lines: list[str], reason: str
) -> tuple[str, PenstockError | None]:
    """Return (reason, permanent error or None) if ssh has logged in, but the remote script or Penstock has failed."""
    host = address.host
    if code == NO_DIRECTORY:
        error: PenstockError = NotFound(
            f"{host} has no directory {address.folder}", "give the directory in which the broker was started"
        )
    elif code == NO_PROGRAM:
        error = NotFound(
            f"{host} has no program {address.penstock or 'penstock'}",
            "give the directory that contains its .venv, or the path of the executable: "
            f"ssh://{host}/~/FOLDER, ssh://{host}?penstock=/path/to/bin/penstock",
        )
    elif code in CANNOT_START:
        error = NotFound(
            f"{address.penstock or 'penstock'} cannot start on {host}: {reason}",
            "if its Python needs `module load`, add that command to your login profile there, or name a script that "
            f"loads the module and runs penstock: ssh://{host}?penstock=~/bin/penstock-with-modules",
        )
    elif any("No such command 'relay'" in line for line in lines):
        error = InvalidArgument(f"Penstock on {host} is too old to be reached by ssh", "update it there")
    else:
        # The remote `penstock` prints its error as "error: ..." and "hint: ...". Exit codes 2 and 3 are permanent.
        reported = dict(line.split(": ", 1) for line in lines if line.startswith(("error: ", "hint: ")))
        message = f"{host}: {reported.get('error', reason)}"
        permanent_error = InvalidArgument(message, reported.get("hint", "")) if code in (2, 3) else None
        return message, permanent_error
    return error.message, error
