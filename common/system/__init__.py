"""The calls that differ between operating systems. Other modules use them as attributes of `system`.

`linux.py` and `darwin.py` define the same names, and the docstrings in `linux.py` apply to both. `windows.py` has only
what clients and `penstock.testing` need.
"""

import sys

if sys.platform == "linux":
    from . import linux as system
elif sys.platform == "win32":
    from . import windows as system
else:  # The module for macOS also serves clients on other Unix systems.
    from . import darwin as system

__all__ = ["system"]
