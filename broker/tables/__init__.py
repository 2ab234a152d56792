"""Tables: rows that applications keep next to their queues.

Imports from `broker/rows/` and `peers/`.
"""
