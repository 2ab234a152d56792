"""Draws ordinary programs from seeds, runs them on real processes, and checks laws about what users can see.

Each subject, such as `jobs`, has a directory with its plans, its laws and its run. The subjects share the command
(`command.py`) and the handling of processes (`stage.py`). A seed fixes the program, but not the timing.
"""
