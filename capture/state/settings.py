"""Reads and restores the settings that Python and common libraries keep outside the user's modules."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from ..code.statements import value_at
from ..objects.contents import is_own_module, key_by_name
from . import loggers
from .imports import when_imported

_program_filters: list[tuple[Any, ...]] = []  # in a worker, the warning filters that it has last taken


class Setting(NamedTuple):
    """How to read and restore some settings of a module. Both functions receive the module.

    With `decides`, the setting changes computed numbers, so a shared pool that lacks it causes a warning. With `shows`,
    it can change a result in some way, so stored results depend on it, unless it has the value `default`.
    """

    module: str
    read: Callable[[Any], Any]
    restore: Callable[[Any, Any], object]
    shows: bool = True
    decides: bool = False
    default: Any = None


def _decimal_context(decimal: Any) -> dict[str, Any]:
    context = decimal.getcontext()
    found = {name: getattr(context, name) for name in ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")}
    return found | {"traps": sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)}


def _restore_decimal(decimal: Any, found: dict[str, Any]) -> None:
    decimal.setcontext(decimal.Context(**found | {"traps": [getattr(decimal, name) for name in found["traps"]]}))


def _filters(module: Any) -> list[tuple[Any, ...]]:
    """Return the warning filters. A category is given by its key, so that unpickling it imports no library."""
    return [(*each[:2], key_by_name(each[2]) or each[2], *each[3:]) for each in module.filters]


def _restore_filters(module: Any, filters: list[tuple[Any, ...]]) -> None:
    def add(each: tuple[Any, ...]) -> None:
        category = value_at(each[2]) if type(each[2]) is tuple else each[2]
        module.filters[:0] = [(*each[:2], category, *each[3:])] if isinstance(category, type) else []

    # Only the program's changes are repeated, so that the filters that calls have added stay.
    before = [*_program_filters]
    _program_filters[:] = filters
    own = zip(module.filters, _filters(module), strict=True)
    kept = [each for each, described in own if before and (described in filters or described not in before)]
    warnings.resetwarnings()  # This also makes Python forget its earlier decisions.
    module.filters[:] = kept
    for each in reversed([each for each in filters if each not in before or each is filters[0] != before[0]]):
        when_imported(each[2][0] if type(each[2]) is tuple else "builtins", partial(add, each))


def _pandas_options(pandas: Any) -> dict[str, Any]:
    """Return the options that differ from their defaults. The public functions warn about deprecated options."""
    config = sys.modules["pandas._config.config"]
    found = {}
    for name, option in config._registered_options.items():
        value = config._global_config
        for part in name.split("."):
            value = value[part]
        if value is not option.defval and value != option.defval:
            found[name] = value
    return found


def _restore_pandas(pandas: Any, found: dict[str, Any]) -> None:
    with warnings.catch_warnings(action="ignore"):  # The program has already been warned about a deprecated option.
        for name in _pandas_options(pandas).keys() - found.keys():
            pandas.reset_option(name)
        for name, value in found.items():
            pandas.set_option(name, value)


def _plot_parameters(matplotlib: Any) -> dict[str, Any]:
    """Return the parameters that differ from their defaults, without those that would open windows."""
    found = dict(dict.items(matplotlib.rcParams))
    defaults = dict(dict.items(matplotlib.rcParamsDefault))
    return {
        name: value
        for name, value in found.items()
        if name not in ("backend", "backend_fallback", "interactive") and value != defaults.get(name)
    }


def _restore_plot_parameters(matplotlib: Any, found: dict[str, Any]) -> None:
    defaults = {name: matplotlib.rcParamsDefault[name] for name in _plot_parameters(matplotlib)}
    dict.update(matplotlib.rcParams, defaults | found)


def _plot_backend(matplotlib: Any) -> str | None:
    backend = dict.get(matplotlib.rcParams, "backend")
    return backend if str(backend).lower() in ("agg", "cairo", "pdf", "pgf", "ps", "svg") else None


def _restore_precisions(mpmath: Any, bits: tuple[int, int]) -> None:
    mpmath.mp.prec, mpmath.iv.prec = bits


def _alarm_handler(signal: Any) -> Any:
    """Return the user's handler for the signal with which calls commonly limit their own time."""
    handler = signal.getsignal(signal.SIGALRM)
    return handler if (module := getattr(handler, "__module__", None)) == "__main__" or is_own_module(module) else None


def _torch_settings(torch: Any) -> tuple[Any, ...]:
    is_deterministic = torch.are_deterministic_algorithms_enabled()
    return torch.get_default_dtype(), torch.is_grad_enabled(), is_deterministic, torch.get_float32_matmul_precision()


def _restore_torch(torch: Any, found: tuple[Any, ...]) -> None:
    names = "set_default_dtype", "set_grad_enabled", "use_deterministic_algorithms", "set_float32_matmul_precision"
    for name, own, value in zip(names, _torch_settings(torch), found, strict=True):
        if own != value:
            getattr(torch, name)(value)


def _call(module: str, read: str, restore: str) -> Setting:
    return Setting(module, lambda it: getattr(it, read)(), lambda it, value: getattr(it, restore)(value), False)


SETTINGS: Final[dict[str, Setting]] = {
    "the context of decimal": Setting("decimal", _decimal_context, _restore_decimal, True, True, {
        "prec": 28, "rounding": "ROUND_HALF_EVEN", "Emin": -999_999, "Emax": 999_999, "capitals": 1, "clamp": 0,
        "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
    }),
    "the error handling of NumPy": Setting("numpy", lambda it: it.geterr(), lambda it, found: it.seterr(**found)),
    "the print options of NumPy": Setting(
        "numpy",
        lambda it: {name: value for name, value in it.get_printoptions().items() if name != "override_repr"},
        lambda it, found: it.set_printoptions(**found),
    ),
    "the precision of mpmath": Setting(
        "mpmath", lambda it: (it.mp.prec, it.iv.prec), _restore_precisions, True, True, (53, 53)
    ),
    "the options of pandas": Setting("pandas", _pandas_options, _restore_pandas, default={}),
    "the rcParams of Matplotlib": Setting("matplotlib", _plot_parameters, _restore_plot_parameters, default={}),
    "the backend of Matplotlib": Setting("matplotlib", _plot_backend, lambda it, name: name and it.use(name), False),
    "the configuration of scikit-learn": Setting(
        "sklearn", lambda it: it.get_config(), lambda it, found: it.set_config(**found), decides=True
    ),
    "the settings of PyTorch": Setting("torch", _torch_settings, _restore_torch, decides=True),
    "the locale": Setting(
        "locale", lambda it: it.setlocale(it.LC_ALL), lambda it, name: it.setlocale(it.LC_ALL, name)
    ),
    "the field size limit of csv": _call("csv", "field_size_limit", "field_size_limit"),
    "the default timeout of sockets": _call("socket", "getdefaulttimeout", "setdefaulttimeout"),
    "the limit on digits of integers": _call("sys", "get_int_max_str_digits", "set_int_max_str_digits"),
    "the recursion limit": Setting(  # The worker's own functions are on the stack too.
        "sys", lambda it: it.getrecursionlimit(), lambda it, limit: it.setrecursionlimit(max(limit, 1_000)), False
    ),
    "the configuration of logging": Setting("logging", loggers.configuration, loggers.configure, False),
    "the handler of SIGALRM": Setting("signal", _alarm_handler, lambda it, to: to and it.signal(it.SIGALRM, to), False),
    "the warning filters": Setting("warnings", _filters, _restore_filters, False),
}  # fmt: skip
# What the script does to these modules is covered by the settings above, or must not be repeated in a worker.
NOT_REPEATED: Final = frozenset({
    "sys", "os", "posix", "warnings", "logging", "multiprocessing", "signal", "atexit", "faulthandler",
    "locale", "socket", "random", "resource", "asyncio", "threading", "decimal", "penstock", "IPython", "setproctitle",
})  # fmt: skip
COVERED: Final = frozenset({
    "rcParams", "options", "mp", "iv", "use", "set_option", "set_printoptions", "set_config", "set_num_threads",
    "set_state", "set_default_dtype", "set_grad_enabled", "set_theme", "set_style", "set_context", "set_palette", "set",
    "set_cmap",
})  # fmt: skip


def current_settings(only_shown: bool = False) -> Iterator[tuple[str, Any]]:
    """Yield the name and the value of each setting whose module has been imported, or only of those with `shows`."""
    for name, setting in SETTINGS.items():
        module = sys.modules.get(setting.module) if setting.shows or not only_shown else None
        if module is not None and not getattr(module.__spec__, "_initializing", False):
            try:
                yield name, setting.read(module)
            except (AttributeError, KeyError):  # The module is the user's own, or a version without this setting.
                continue
