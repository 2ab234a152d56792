"""Both services work under a real systemd, and lose no confirmed message in a power cut."""

import faulthandler
import os
import re
import shutil

import pytest
from kit.project import ROOT
from systems.guest import PROGRAMS, Guest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.alone,
    pytest.mark.skipif(
        os.name == "nt" or os.getuid() or not all(map(shutil.which, PROGRAMS)), reason="needs root and QEMU"
    ),
]

START = "PATH=/opt/penstock/bin:$PATH; cd /\n"
INSTALL = r"""
sed -i -e 's/^# tasks = \["penstock.*/tasks = ["model"]/' /etc/penstock/daemon.toml
useradd shop
sed -i -e 's/^# system_users = \[\]/system_users = ["shop"]/' /etc/penstock/daemon.toml
cat >"$(python -c 'import site; print(site.getsitepackages()[0])')/model.py" <<'END'
import logging, math, tempfile, penstock

@penstock.task(queue="model", ranks=2)
def count(comm):
    logging.getLogger("model").warning("the grid is coarse")
    return comm.allreduce(1)

@penstock.task(queue="model")
def study():
    logging.getLogger("model").error("an input is missing")
    with penstock.Executor.local(tempfile.mkdtemp(), max_workers=1) as executor:
        return executor.submit(math.sqrt, 4).result()
END
"""
USE = r"""
python -c 'import model; print("results:", model.count.enqueue().result(400), model.study.enqueue().result(400))'
echo "service: $(systemctl is-active penstock)"
sudo -u penstock /opt/penstock/bin/penstock pool status | sed 's/^/pool: /'
journalctl --sync
journalctl -u penstock -p warning -o cat | sed 's/^/journal: /'
penstock job logs model/1 | sed 's/^/log: /'

useradd -m ana
for user in shop ana; do
    sudo -u $user /opt/penstock/bin/penstock --timeout 2m queue list 2>&1 | sed "s/^/$user: /"
done
loginctl enable-linger ana
for _ in $(seq 100); do [ -S "/run/user/$(id -u ana)/bus" ] && break; sleep 1; done
sudo -u ana XDG_RUNTIME_DIR="/run/user/$(id -u ana)" sh -c \
    'mkdir ~/lab; cd ~/lab; /opt/penstock/bin/penstock serve --listen tcp://127.0.0.1:7480 --systemd'
sync
python -u - <<'END'
import penstock
clients = [penstock.connect(f"tcp://127.0.0.1:{port}", retry_for=300) for port in (7470, 7480)]
producers = [client.create_queue("readings") and client.producer("readings") for client in clients]
for number in range(5000):
    for producer in producers:
        producer.send(b"%d" % number).wait()
    print(f"confirmed {number}.")
END
"""
READ = r"""
python - <<'END'
import penstock
for port in 7470, 7480:
    bodies = [int(it.body) for it in penstock.connect(f"tcp://127.0.0.1:{port}", retry_for=300).peek("readings", 1000)]
    print("stored:", len(bodies), bodies == [*range(len(bodies))])
END
"""


def test_both_services_run_their_jobs_and_survive_a_power_cut(tmp_path):
    faulthandler.cancel_dump_traceback_later()  # This test needs about ten minutes, and limits each of its steps.
    page = (ROOT / "docs/operating/deploying.md").read_text()
    *steps, enable = re.findall(r"(?m)^\$ (.*)", re.search(r"(?s)\$ useradd.*?```", page)[0])
    guest = Guest(tmp_path)
    first = guest.boot(START + "\n".join([*steps, INSTALL, enable, USE]), cut_at="confirmed 200.")
    assert "results: 2 2.0" in first, first
    assert "service: active" in first, first
    assert re.search(r"pool: .*model", first), first
    assert re.search(r"shop: model", first), first
    assert re.search(r"ana: .*serves the system user penstock, but not ana", first), first
    journal = "\n".join(re.findall(r"journal: (.*)", first))
    assert "the grid is coarse" in journal, first
    assert "an input is missing" in journal, first
    assert " INFO " not in journal
    assert re.search(r"log: [^<\n]*an input is missing", first), first
    confirmed = max(map(int, re.findall(r"confirmed (\d+)\.", first)))
    second = guest.boot(START + READ)
    stored = re.findall(r"stored: (\d+) True", second)
    assert len(stored) == 2, second
    assert min(map(int, stored)) > confirmed
