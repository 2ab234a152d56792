"""Stand-ins for qsub, qselect, qstat and qdel: they run scripts on this machine, at once. The first argument is the
directory with what they know, the second one says which of them this is."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path


def is_alive(pid: str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


folder, program, *words = Path(sys.argv[1]), *sys.argv[2:]
jobs = {path.name: path.read_text().split() for path in folder.glob("*.pbs")}
if program == "qsub":
    script = sys.stdin.read()
    if "-q nowhere" in script:
        sys.exit("qsub: Unknown queue")
    (name,) = re.findall(r"^#PBS -N (\S+)$", script, re.MULTILINE)
    (folder / "nodefile").write_text("localhost\n")
    process = subprocess.Popen(
        ["bash", "-c", script],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={"HOME": str(folder), "PATH": os.defpath, "PBS_NODEFILE": str(folder / "nodefile")},
        start_new_session=True,
    )
    (folder / f"{len(jobs)}.pbs").write_text(f"{process.pid} {name}")
    sys.stdout.write(f"{len(jobs)}.pbs\n")
elif program == "qselect":
    wanted = words[words.index("-N") + 1] if "-N" in words else ""
    alive = [id for id, (pid, name) in jobs.items() if is_alive(pid) and wanted in ("", name)]
    sys.stdout.write("\n".join(alive))
elif program == "qstat":
    for id in words[1:]:
        if not is_alive(jobs[id][0]):
            sys.exit(f"qstat: {id} Job has finished, use -x or -H to obtain historical job information")
        sys.stdout.write(f"Job Id: {id}\n    Job_Name = {jobs[id][1]}\n    job_state = R\n\n")
elif program == "qdel":
    for id in words:
        os.killpg(int(jobs[id][0]), signal.SIGTERM)
