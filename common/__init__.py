"""Errors, and tools that know nothing of queues. This directory imports from no other directory.

`system/` has the calls that differ between Linux, macOS and Windows, and `sockets/` has helpers for ZeroMQ. `units.py`,
`text/` and `spreadsheets/` parse what people write. `moved.py` keeps the old paths of modules working.

Start reading at `errors.py`.
"""

import time
from typing import Final

IMPORTED_S: Final = time.time()  # The time of `import penstock`. Most other modules are loaded only on first use.
