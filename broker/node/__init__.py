"""One node without I/O: requests and time go into a turn, writes and replies come out.

Start reading at `node.py`. `request_handler.py` answers requests, `blocking_requests.py` those that have to wait, and
`about_node.py` those about the node itself. `housekeeping.py` proposes what time asks for. May import `requests/`,
`commands/`, `state/`, `queues/` and `peers/`, and nothing that knows a clock, a socket or a disk: so the simulation can
run whole clusters in one process.
"""
