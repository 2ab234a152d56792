"""Fits least-squares lines to the last steps of time series and extrapolates them, for many jobs at once."""

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]
Ints = NDArray[np.int64]


class Lines:
    """Cumulative sums over `values` (assets x steps), from which a line of any window length is fitted in O(1).

    Let k count the steps back from the last step. The line through the last w values depends on only two sums: the sum
    of y and the sum of k * y over k < w. Both sums are stored for every w. Values are stored relative to the last value
    of their series, because large values with small changes would otherwise lose precision.

    Source: closed form of simple linear regression, Draper & Smith, Applied Regression Analysis, ch. 1.
    """

    def __init__(self, values: Floats) -> None:
        assets, steps = values.shape
        self._last = values[:, -1].copy()
        reversed_values = values[:, ::-1] - self._last[:, None]
        self._sums = np.zeros((assets, steps + 1))
        self._moments = np.zeros((assets, steps + 1))
        np.cumsum(reversed_values, axis=1, out=self._sums[:, 1:])
        np.cumsum(reversed_values * np.arange(steps), axis=1, out=self._moments[:, 1:])

    def read(self, assets: Ints, windows: Ints, horizons: Ints) -> Floats:
        """Fit a line to the last `windows` steps of each asset, and return its value `horizons` steps ahead.

        Each window must be at least 2. All arrays have the shape (n,).
        """
        width = windows.astype(np.float64)
        sums = self._sums[assets, windows]
        middle = (width - 1.0) / 2.0  # The number of steps from the middle of the window to its last step.
        # The least-squares slope. The squared distances from the middle add up to width * (width**2 - 1) / 12.
        slope = (middle * sums - self._moments[assets, windows]) * 12.0 / (width * (width * width - 1.0))
        # The line passes through the mean of the window at its middle. Extend it from there to the horizon.
        forecasts: Floats = self._last[assets] + sums / width + slope * (middle + horizons)
        return forecasts


def past_errors(values: Floats, window: int, horizon: int) -> Floats:
    """Return the absolute error that the forecast would have had at each past step, with one row per series.

    The forecast is a weighted sum of its window, and the weights are the same at every step.
    """
    steps = np.arange(window) - (window - 1) / 2  # The distance of each step from the middle of the window.
    # The first term gives the mean of the window, and the second adds the slope times the distance to the forecast.
    weights = 1 / window + steps * ((window - 1) / 2 + horizon) / (steps @ steps)
    windows = np.lib.stride_tricks.sliding_window_view(values[:, :-horizon], window, axis=1)
    errors: Floats = np.abs(windows @ weights - values[:, window + horizon - 1 :])
    return errors
