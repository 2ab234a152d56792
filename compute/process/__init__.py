"""Operating system helpers for a pool's processes: exiting with the parent, managing memory, and removing MPI's files.

Start reading at `startup.py`.
"""
