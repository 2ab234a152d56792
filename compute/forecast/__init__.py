"""Example tasks that forecast time series with least-squares lines.

`penstock demo` runs these tasks, which show an MPI batch task and a collective task.

`tasks.py` contains the tasks, `line.py` the arithmetic, `store.py` the series, and `demo.py` the demo. Start reading at
`tasks.py`.
"""

from .store import Series, load_series
from .tasks import backtest, forecast

__all__ = ["Series", "backtest", "forecast", "load_series"]
