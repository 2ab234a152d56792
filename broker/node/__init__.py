"""The logic of one node, without I/O. Each *turn* takes requests and the time, and produces disk writes and replies.

Start reading at `node.py`. `request_handler.py` answers requests, `blocking_requests.py` handles requests that have to
wait, and `about_node.py` handles requests about the node itself. `housekeeping.py` proposes time-driven commands, and
`gathering.py` briefly delays the pulls of pools while jobs are submitted in a loop. `upgrades.py` and
`pool_releases.py` refuse nodes and pools that are too old.

This package may import `requests/`, `commands/`, `state/`, `queues/` and `peers/`, but nothing that uses a clock, a
socket or a disk. That lets the simulation run whole clusters in one process.
"""
