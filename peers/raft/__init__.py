"""Raft, which elects the primary (leader) and decides which log entries are committed.

This code uses no clock, disk, socket or randomness of its own. They are all passed in, so the simulation can run a
whole replicated broker.

Start reading at `core.py`. `state.py` defines all fields, and `election.py`, `follower.py` and `primary.py` contain the
rules of each role.
"""
