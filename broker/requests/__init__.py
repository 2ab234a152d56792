"""Request handling: reads are answered from the state, and changes become commands for the log.

`protocol/operations.py` has already checked the arguments. This package may import `commands/`, `state/` and `queues/`.
"""
