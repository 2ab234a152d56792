"""Reads and restores the settings that Python and common libraries keep outside the user's modules."""

import sys
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from ..code.keys import value_at
from ..objects.contents import is_own_module, key_by_name
from . import loggers
from .imports import when_imported

_program_filters: list[tuple[Any, ...]] = []  # in a worker, the warning filters that it has last taken


class Setting(NamedTuple):
    """How to read and restore some settings of a module. Both functions receive the module.

    With `affects_numbers`, the setting changes computed numbers, so a shared pool compares it with its own. With
    `affects_results`, it can change a result in some way, so stored results depend on it, unless it has the value
    `default`.
    """

    module: str
    read: Callable[[Any], Any]
    restore: Callable[[Any, Any], object]
    affects_results: bool = True
    affects_numbers: bool = False
    default: Any = None


def _decimal_context(decimal: Any) -> dict[str, Any]:
    context = decimal.getcontext()
    options = {name: getattr(context, name) for name in ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")}
    return options | {"traps": sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)}


def _restore_decimal(decimal: Any, options: dict[str, Any]) -> None:
    decimal.setcontext(decimal.Context(**options | {"traps": [getattr(decimal, name) for name in options["traps"]]}))


def _filters(module: Any) -> list[tuple[Any, ...]]:
    """Return the warning filters. A category is given by its key, so that unpickling it imports no library."""
    return [
        (action, message, key_by_name(category) or category, *rest)
        for action, message, category, *rest in module.filters
    ]


def _restore_filters(module: Any, filters: list[tuple[Any, ...]]) -> None:
    """Apply the program's warning filters, as `_filters` has described them, to the `warnings` module of a worker."""
    # Only the program's changes are repeated, so that the filters that calls have added stay. The first time, drop all
    # of the worker's filters. Later, drop only those that the program has had before and has removed since.
    old_filters = [*_program_filters]
    _program_filters[:] = filters
    worker_filters = zip(module.filters, _filters(module), strict=True)
    retained = [
        entry
        for entry, description in worker_filters
        if old_filters and (description in filters or description not in old_filters)
    ]

    warnings.resetwarnings()  # This also makes Python forget its earlier decisions.
    module.filters[:] = retained

    # Add the new filters, and the first one again if it has changed. They are inserted at the front, so go backwards.
    new_filters = [
        entry for entry in filters if entry not in old_filters or (entry is filters[0] and entry != old_filters[0])
    ]
    for entry in reversed(new_filters):
        _, _, category, *_ = entry
        category_module = category[0] if type(category) is tuple else "builtins"
        when_imported(category_module, partial(_insert_filter, module, entry))


def _insert_filter(module: Any, entry: tuple[Any, ...]) -> None:
    """Insert a filter at the front, unless its category cannot be found. That is a class, or its module and name."""
    action, message, category, *rest = entry
    if type(category) is tuple:
        category = value_at(category)
    if isinstance(category, type):
        module.filters.insert(0, (action, message, category, *rest))


def _pandas_options(pandas: Any) -> dict[str, Any]:
    """Return the options that differ from their defaults. The public functions warn about deprecated options."""
    config = sys.modules["pandas._config.config"]
    options = {}
    for name, option in config._registered_options.items():
        value = config._global_config  # The values are in nested dictionaries, with a level for each dot.
        for part in name.split("."):
            value = value[part]
        if value is not option.defval and value != option.defval:
            options[name] = value
    return options


def _restore_pandas(pandas: Any, options: dict[str, Any]) -> None:
    with warnings.catch_warnings(action="ignore"):  # The program has already been warned about a deprecated option.
        for name in _pandas_options(pandas).keys() - options.keys():
            pandas.reset_option(name)
        for name, value in options.items():
            pandas.set_option(name, value)


def _plot_parameters(matplotlib: Any) -> dict[str, Any]:
    """Return the parameters that differ from their defaults, without those that would open windows."""
    parameters = dict(dict.items(matplotlib.rcParams))
    defaults = dict(dict.items(matplotlib.rcParamsDefault))
    return {
        name: value
        for name, value in parameters.items()
        if name not in ("backend", "backend_fallback", "interactive") and value != defaults.get(name)
    }


def _restore_plot_parameters(matplotlib: Any, parameters: dict[str, Any]) -> None:
    defaults = {name: matplotlib.rcParamsDefault[name] for name in _plot_parameters(matplotlib)}
    dict.update(matplotlib.rcParams, defaults | parameters)


def _plot_backend(matplotlib: Any) -> str | None:
    """Return the name of the backend if it only writes files, and otherwise None."""
    backend = dict.get(matplotlib.rcParams, "backend")
    return backend if str(backend).lower() in ("agg", "cairo", "pdf", "pgf", "ps", "svg") else None


def _restore_precisions(mpmath: Any, bits: tuple[int, int]) -> None:
    mpmath.mp.prec, mpmath.iv.prec = bits


def _alarm_handler(signal: Any) -> Any:
    """Return the user's handler for the signal with which calls commonly limit their own time."""
    handler = signal.getsignal(signal.SIGALRM)
    module = getattr(handler, "__module__", None)
    is_users = module == "__main__" or is_own_module(module)
    return handler if is_users else None


def _torch_settings(torch: Any) -> tuple[Any, ...]:
    is_deterministic = torch.are_deterministic_algorithms_enabled()
    return torch.get_default_dtype(), torch.is_grad_enabled(), is_deterministic, torch.get_float32_matmul_precision()


def _restore_torch(torch: Any, values: tuple[Any, ...]) -> None:
    names = "set_default_dtype", "set_grad_enabled", "use_deterministic_algorithms", "set_float32_matmul_precision"
    for name, current, value in zip(names, _torch_settings(torch), values, strict=True):
        if current != value:
            getattr(torch, name)(value)


def _make_setting(module: str, read: str, restore: str) -> Setting:
    """Return a setting that stored results do not depend on, from the names of its module's two functions."""
    return Setting(
        module,
        read=lambda library: getattr(library, read)(),
        restore=lambda library, value: getattr(library, restore)(value),
        affects_results=False,
    )


SETTINGS: Final[dict[str, Setting]] = {
    "the context of decimal": Setting("decimal", _decimal_context, _restore_decimal, affects_numbers=True, default={
        "prec": 28, "rounding": "ROUND_HALF_EVEN", "Emin": -999_999, "Emax": 999_999, "capitals": 1, "clamp": 0,
        "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
    }),
    "the error handling of NumPy": Setting(
        "numpy", lambda numpy: numpy.geterr(), lambda numpy, options: numpy.seterr(**options)
    ),
    "the print options of NumPy": Setting(
        "numpy",
        lambda numpy: {name: value for name, value in numpy.get_printoptions().items() if name != "override_repr"},
        lambda numpy, options: numpy.set_printoptions(**options),
    ),
    "the precision of mpmath": Setting(
        "mpmath",
        lambda mpmath: (mpmath.mp.prec, mpmath.iv.prec),
        _restore_precisions,
        affects_numbers=True,
        default=(53, 53),
    ),
    "the options of pandas": Setting("pandas", _pandas_options, _restore_pandas, default={}),
    "the rcParams of Matplotlib": Setting("matplotlib", _plot_parameters, _restore_plot_parameters, default={}),
    "the backend of Matplotlib": Setting(
        "matplotlib", _plot_backend, lambda matplotlib, name: name and matplotlib.use(name), affects_results=False
    ),
    "the configuration of scikit-learn": Setting(
        "sklearn",
        lambda sklearn: sklearn.get_config(),
        lambda sklearn, config: sklearn.set_config(**config),
        affects_numbers=True,
    ),
    "the settings of PyTorch": Setting("torch", _torch_settings, _restore_torch, affects_numbers=True),
    "the locale": Setting(
        "locale",
        lambda locale: locale.setlocale(locale.LC_ALL),
        lambda locale, name: locale.setlocale(locale.LC_ALL, name),
    ),
    "the field size limit of csv": _make_setting("csv", "field_size_limit", "field_size_limit"),
    "the default timeout of sockets": _make_setting("socket", "getdefaulttimeout", "setdefaulttimeout"),
    "the limit on digits of integers": _make_setting("sys", "get_int_max_str_digits", "set_int_max_str_digits"),
    "the recursion limit": Setting(  # The worker's own functions are on the stack too.
        "sys",
        lambda sys: sys.getrecursionlimit(),
        lambda sys, limit: sys.setrecursionlimit(max(limit, 1_000)),
        affects_results=False,
    ),
    "the configuration of logging": Setting("logging", loggers.configuration, loggers.configure, affects_results=False),
    "the handler of SIGALRM": Setting(
        "signal",
        _alarm_handler,
        lambda signal, handler: handler and signal.signal(signal.SIGALRM, handler),
        affects_results=False,
    ),
    "the warning filters": Setting("warnings", _filters, _restore_filters, affects_results=False),
}  # fmt: skip
# What the script does to these modules is covered by the settings above, or must not be repeated in a worker.
NOT_REPEATED: Final = frozenset({
    "sys", "os", "posix", "warnings", "logging", "multiprocessing", "signal", "atexit", "faulthandler",
    "locale", "socket", "random", "resource", "asyncio", "threading", "decimal", "penstock", "IPython", "setproctitle",
})  # fmt: skip
# In a library that has an entry in SETTINGS, that entry covers the attributes and functions with these names.
COVERED: Final = frozenset({
    "rcParams", "options", "mp", "iv", "use", "set_option", "set_printoptions", "set_config", "set_num_threads",
    "set_state", "set_default_dtype", "set_grad_enabled", "set_theme", "set_style", "set_context", "set_palette", "set",
    "set_cmap",
})  # fmt: skip


def current_settings(only_relevant: bool = False) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each setting whose module has been imported, or only of those that affect results."""
    for name, setting in SETTINGS.items():
        if only_relevant and not setting.affects_results:
            continue
        module = sys.modules.get(setting.module)
        if module is not None and not getattr(module.__spec__, "_initializing", False):
            try:
                yield name, setting.read(module)
            except AttributeError, KeyError:  # The module is the user's own, or a version without this setting.
                continue
