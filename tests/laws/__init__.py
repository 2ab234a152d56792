"""Draws ordinary programs from seeds, runs them, and checks laws about what users can see.

Each subject has a directory with its plans, its laws and its run, and `command.py` plays any of them. `jobs` runs on
real processes (`stage.py`), where a seed does not fix the timing. `pools` plays the same laws on a simulated pool, and
`services` runs in the application simulator.
"""
