"""Sends notices about jobs by e-mail, to a webhook or to a command.

The broker starts the sender as a child process (`child.py`), which is an ordinary client. The sender reads the watches
from a table (`protocol/notices.py`). When a watch is due, it writes the notice (`texts.py`) and the watch's new state
in one transaction (`sender.py`). It deletes the notice only after the destination has accepted it (`destinations.py`).
So a crash can make a notice arrive twice, with the same id, but cannot lose it. `listing.py` shows what is pending.
"""
