"""The systemd unit that `penstock init --systemd` writes for a node."""

import os
import shlex
import sys
from pathlib import Path
from typing import Final

from ..common import output
from .node_folder import EXAMPLE, write_private_file

UNIT_FILE: Final = "penstock.service"
DATA: Final = "/var/lib/penstock"  # This must match StateDirectory in the unit.
EXAMPLE_DATA: Final = 'data = "./penstock-data"'
HOMES: Final = ("/home", "/root", "/run/user")
# The sandbox still allows what a broker needs: its directories, the network, /dev/shm (which pools use for MPI), and
# writable executable memory (which compilers such as numba use in tasks).
UNIT: Final = """\
[Unit]
Description=Penstock, a broker for jobs and messages
After=network-online.target
Wants=network-online.target

[Service]
Type=notify
NotifyAccess=all
ExecStart={program} serve --config {config}{data}
ExecReload=/bin/kill -HUP $MAINPID
# A start that reads a long log can take minutes.
TimeoutStartSec=infinity
Restart=on-failure
# Without a pause, systemd gives up after five starts, although the cause may pass: a port in use, or a full disk.
RestartSec=2
# A wrong configuration: no restart repairs it.
RestartPreventExitStatus=2
# SIGTERM is for the main process only. It stops the pools first, which need the broker to report their last results.
KillMode=mixed
TimeoutStopSec=60
# If a job takes too much memory, the system kills its process. The broker and the other jobs go on.
OOMPolicy=continue
User=penstock
Group=penstock
UMask=0077
# The data. The other directory is for a socket: listen = "ipc:///run/penstock/socket". Programs of other accounts
# need a login (auth = true in daemon.toml), or their account in system_users there. The same goes for a port.
StateDirectory=penstock
StateDirectoryMode=0700
RuntimeDirectory=penstock

# What the broker and its pools may not do. `systemctl edit penstock` changes it: pools that use GPUs need
# PrivateDevices=no, and tasks that write files elsewhere need ReadWritePaths=FOLDER. So does a new `data`.
ProtectSystem=strict{writable}
ProtectHome={home}
PrivateTmp=yes
PrivateDevices=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
NoNewPrivileges=yes
CapabilityBoundingSet=
# ZeroMQ looks at the network interfaces through netlink, and the broker asks it who has made a connection.
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
RemoveIPC=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallFilter=~@privileged
# `setpriv`, by which MPI processes end with their pool, needs this one.
SystemCallFilter=capset
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def write_unit(directory: Path, install_dir: Path) -> Path:
    """Write the systemd unit to `directory`, and point the configuration there at the unit's data directory.

    `install_dir` is the path that `directory` will have when the broker runs. Return the path of the unit file.
    """
    from ...broker.config_file import load

    # Record the data directory in the configuration, where commands such as `backup` and `user password` find it too.
    config = directory / EXAMPLE
    write_private_file(config, config.read_text(encoding="utf-8").replace(EXAMPLE_DATA, f'data = "{DATA}"', 1))
    data = Path(load(config).node.data)

    # Units before 0.9.0 ignored `data`, so the broker's data may be in DATA, whatever the file says.
    uses_configured_data = data == Path(DATA) or (data.is_absolute() and not _may_have_data(Path(DATA)))
    if not uses_configured_data:
        output.print_note(
            f"warning: this unit uses {DATA}, but {config} names {data}. To use another directory, move the data, give "
            "its absolute path as `data`, and write the unit again"
        )
    elif data != Path(DATA) and not os.path.isdir(data):
        output.print_note(
            f"Before the first start, run as root: install -d -o penstock -m 700 {shlex.quote(str(data))}"
        )

    # Do not resolve symlinks, which would lead out of the virtual environment.
    program = Path(os.path.abspath(sys.executable)).with_name("penstock")
    # The unit hides the home directories, unless the broker needs files there. Then they are read-only.
    is_in_home = any(path.is_relative_to(home) for path in (program, install_dir, data) for home in HOMES)
    unit = directory / UNIT_FILE
    write_private_file(
        unit,
        # `data` adds --data if the configured directory is not used, and `writable` opens the sandbox for a directory
        # other than DATA. Both are empty otherwise.
        UNIT.format(
            program=shlex.quote(str(program)), config=shlex.quote(str(install_dir / EXAMPLE)),
            home="read-only" if is_in_home else "yes", data="" if uses_configured_data else f" --data {DATA}",
            writable=f"\nReadWritePaths={shlex.quote(str(data))}" * (uses_configured_data and data != Path(DATA)),
        ),
    )  # fmt: skip
    return unit


def _may_have_data(directory: Path) -> bool:
    try:
        return "data.mdb" in os.listdir(directory)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
