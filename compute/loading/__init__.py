"""Imports the modules and packages that define a pool's tasks. Start reading at `task_module.py`."""
