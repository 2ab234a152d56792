"""Stores and reads large values (`protocol/large_values.py`).

`parts.py` talks to the broker, and `files.py` has the files of a private executor. `stubs.py` replaces large bodies by
stubs and back.
"""
