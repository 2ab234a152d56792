"""Tools for testing applications that use Penstock: an in-process broker with a clock that the test controls.

```python
with Broker() as broker:
    client = broker.connect()
    ...
    broker.advance("10s")
```

`simulate` runs an application under injected faults. `penstock.testing.fixtures` has pytest fixtures.
Start reading at `broker.py`.
"""

from .broker import Broker
from .lone_comm import LoneComm
from .run_tasks import Ran
from .simulation.marks import invariant, process, setup
from .simulation.simulate import SimulationFailed, simulate

__all__ = ["Broker", "LoneComm", "Ran", "SimulationFailed", "invariant", "process", "setup", "simulate"]
