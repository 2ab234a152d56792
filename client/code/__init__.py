"""Stores a program's code in the broker, for jobs that bring it along. `sources/` reads that code.

Start reading at `program.py`, which keeps one submitter's bundle up to date.
"""
