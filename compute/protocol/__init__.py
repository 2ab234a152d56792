"""The communication between the supervisor and its processes: frames, two shared files, and startup settings.

    supervisor  <- frames over sockets ->  worker processes and MPI ranks on the same host
    supervisor  <- frames over ZeroMQ  ->  watchers  <- frames over sockets ->  MPI ranks on other hosts

A process reads no frames while it runs a job, and a dead process sends none. For these cases, all processes on a host
map two small files into memory: `running_slots.py` shows which job runs where, and `cancel_flags.py` shows which jobs
are cancelled.

Start reading at `frames.py`.
"""
