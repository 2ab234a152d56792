"""Replication between nodes: elections, the log and replica sync. No client imports this directory.

`commands.py` and `entry.py` define the entries of the log. `raft/` elects the primary and decides which entries are
committed, and `transport/` connects the nodes.

Start reading at `raft/core.py`.
"""
