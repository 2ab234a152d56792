"""A Debian machine with a real systemd, which QEMU emulates without a network.

Building it needs root, `debootstrap`, and micromamba, because Debian's own Python is too old.
"""

import shutil
import subprocess
import time
from pathlib import Path

from kit.conda import create_python
from kit.project import ROOT

PROGRAMS = ("debootstrap", "qemu-system-x86_64", "mkfs.ext4")
PACKAGES = "linux-image-amd64 systemd-sysv udev dbus dbus-user-session libpam-systemd polkitd sudo procps"
BOOT_S = 900
# At each boot, the guest unpacks its second disk, and runs the script in it. The output goes to the second serial port.
UNIT = """\
[Unit]
After=multi-user.target
[Service]
Environment=HOME=/root LANG=C.UTF-8
ExecStart=sh -c 'tar -C /run -xf /dev/vdb; bash -e /run/script >/dev/ttyS1 2>&1; systemctl poweroff'
[Install]
WantedBy=multi-user.target
"""


def run(*words):
    done = subprocess.run([*map(str, words)], capture_output=True, text=True, timeout=BOOT_S)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return done.stdout


class Guest:
    """A machine that has the working tree in /opt/penstock. Its disk lasts from boot to boot."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._root, self._disk = directory, directory / "root", directory / "disk"
        targets = run("apt-get", "indextargets", "--format", "$(REPO_URI) $(CODENAME)", "Label: Debian")
        mirror, suite = next(line.split() for line in targets.splitlines() if "-" not in line.split()[1])
        run("debootstrap", f"--include={PACKAGES.replace(' ', ',')}", suite, self._root, mirror)
        (self._root / "etc/fstab").write_text("/dev/vda / ext4 defaults 0 1\n")
        (self._root / "etc/hostname").write_text("localhost\n")
        (self._root / "etc/systemd/system/script.service").write_text(UNIT)
        python = create_python(directory / "builder", "python")
        run(python, "-m", "pip", "wheel", "-w", self._root / "wheels", f"{ROOT}[mpi]")
        shutil.copytree(python.parents[1], self._root / "opt/python", symlinks=True)
        install = "/opt/python/bin/python -m venv /opt/penstock; /opt/penstock/bin/pip install --no-index /wheels/*.whl"
        inside = f"{install}; systemctl enable script; systemctl mask apt-daily.timer apt-daily-upgrade.timer"
        run("chroot", self._root, "env", "-i", "PATH=/usr/sbin:/usr/bin", "sh", "-ec", inside)
        run("mkfs.ext4", "-d", self._root, self._disk, "6G")

    def boot(self, script: str, cut_at: str | None = None) -> str:
        """Run a script as root, and return its output. The power is cut as soon as the output contains `cut_at`."""
        (self._directory / "script").write_text(script)
        run("tar", "-C", self._directory, "-cf", archive := self._directory / "script.tar", "script")
        (output := self._directory / "output").write_text("")
        (kernel,), (initrd,) = self._root.glob("boot/vmlinuz-*"), self._root.glob("boot/initrd.img-*")
        command = [
            shutil.which("qemu-system-x86_64"), "-cpu", "Nehalem", "-smp", "2", "-m", "3G", "-nic", "none",
            "-display", "none", "-no-reboot", "-kernel", kernel, "-initrd", initrd,
            "-append", "root=/dev/vda console=ttyS0 quiet mitigations=off",
            "-drive", f"file={self._disk},format=raw,if=virtio", "-drive", f"file={archive},format=raw,if=virtio",
            "-serial", f"file:{self._directory / 'console'}", "-serial", f"file:{output}",
        ]  # fmt: skip
        end_s = time.monotonic() + BOOT_S
        with subprocess.Popen(command) as qemu:
            try:
                while qemu.poll() is None and not (cut_at and cut_at in output.read_text(errors="replace")):
                    assert time.monotonic() < end_s, output.read_text(errors="replace")
                    time.sleep(0.1)
            finally:
                qemu.kill()
        return output.read_text(errors="replace")
