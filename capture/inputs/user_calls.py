"""Notices the calls for which Python has no audit event, such as those that read the date or connect to a database.

`sys.monitoring` reports each piece of code when it first starts, and each call in the user's code when it is first
made. Both reports are then switched off, so that only the calls of interest cost any time.
"""

import atexit
import locale
import os
import sys
import time
from collections.abc import Callable
from datetime import date
from functools import partial
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType
from typing import Any, Final, NamedTuple

from .connections import PYTHON_DRIVERS
from .origins import is_user_namespace, task_packages

_PACKAGE: Final = __name__.partition(".")[0]
_STANDARD_PREFIXES: Final = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
_TOOL_IDS: Final = (4, 3)  # Python reserves the other ids for debuggers, profilers and the like.
_DATE_NAMES: Final = ("now", "utcnow", "today")
_CLOCK_READERS: Final = (time.localtime, time.gmtime, time.ctime, time.asctime)  # They read it if they get no argument.
_DATE_PARSERS: Final = ("Timestamp", "to_datetime", "datetime64")  # They read it for the argument "now" or "today".
_SQL_NAMES: Final = ("sql", "execute")  # The SQL of Polars can name files.


class Listeners(NamedTuple):
    """The functions to which the calls are reported. Each gets the calling frame."""

    on_date: Callable[[FrameType], None]
    on_locale: Callable[[FrameType], None]
    on_database: Callable[[FrameType], None]  # A driver is about to connect.
    on_sql: Callable[[FrameType], None]  # Polars runs a statement.
    on_path: Callable[[FrameType, Any], None]  # Compiled code of pyarrow gets this string or path.


class UserCalls:
    """Reports the calls of interest from now on, unless other tools prevent that and `is_active` is false."""

    def __init__(self, listeners: Listeners) -> None:
        self.may_pause = True  # false if calls overlap, since each of them has to be told of the date
        self._listeners = listeners
        self._paused: set[CodeType] = set()  # the code that has read the date during this call

        monitoring = sys.monitoring
        self._tool = next((tool for tool in _TOOL_IDS if monitoring.get_tool(tool) is None), 0)
        self.is_active = bool(self._tool)
        if self.is_active:
            monitoring.use_tool_id(self._tool, "penstock")
            monitoring.register_callback(self._tool, monitoring.events.PY_START, self._on_start)
            monitoring.register_callback(self._tool, monitoring.events.CALL, self._on_call)
            monitoring.set_events(self._tool, monitoring.events.PY_START)
            # Code still runs after Python has cleared this module's globals.
            atexit.register(monitoring.free_tool_id, self._tool)

    def resume(self) -> None:
        """Report the readings of the date again, for a new call."""
        while self._paused:
            code = self._paused.pop()
            sys.monitoring.set_local_events(self._tool, code, sys.monitoring.events.NO_EVENTS)
            sys.monitoring.set_local_events(self._tool, code, sys.monitoring.events.CALL)

    def _on_start(self, code: CodeType, offset: int) -> object:
        frame = sys._getframe(1)
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package in PYTHON_DRIVERS and "connect" in code.co_name.lower():
            self._listeners.on_database(frame)
            return None
        if package == "polars" and code.co_name in _SQL_NAMES:
            self._listeners.on_sql(frame)
            return None

        if _may_be_users(code, package):
            sys.monitoring.set_local_events(self._tool, code, sys.monitoring.events.CALL)
        return sys.monitoring.DISABLE

    def _on_call(self, code: CodeType, offset: int, function: Any, first_argument: Any) -> object:
        frame = sys._getframe(1)
        if function is locale.setlocale:
            self._listeners.on_locale(frame)
        if issubclass(type(first_argument), str | PurePath) and _is_compiled_pyarrow(function):
            self._listeners.on_path(frame, first_argument)
            return None
        if not _may_read_date(function, first_argument) or not is_user_namespace(frame.f_globals):
            return sys.monitoring.DISABLE

        # The byte after the instruction is its number of arguments. The next call from here may have other arguments.
        if _is_given_a_time(function, first_argument, code.co_code[offset + 1]):
            return None
        self._listeners.on_date(frame)
        if not self.may_pause:
            return None
        self._paused.add(code)  # A loop may read the date very often.
        return sys.monitoring.DISABLE


def add_task_package(package: str) -> None:
    """Count the package of a task as the user's code from now on, including its code that has already run."""
    if package not in task_packages:
        task_packages.add(package)
        sys.monitoring.restart_events()


def _may_be_users(code: CodeType, package: str) -> bool:
    """Rule out most code of libraries. This runs in the middle of any other code, so it only compares strings."""
    if package in task_packages:
        return True
    path = code.co_filename
    return package != _PACKAGE and "-packages/" not in path and not path.startswith(_STANDARD_PREFIXES)


def _is_compiled_pyarrow(function: Any) -> bool:
    """Return whether a function or class, such as `memory_map`, may open a path without any Python code."""
    return _get_name(function) is not None and getattr(function, "__module__", None) == "pyarrow.lib"


def _may_read_date(function: Any, first_argument: Any) -> bool:
    """Return whether a function can read the date. If Python has not bound a method, `first_argument` is its owner."""
    if type(function) is partial and _get_name(function.func) in _DATE_NAMES:
        function = function.func
    name = _get_name(function)
    if name in _DATE_PARSERS or function is time.strftime or _is_clock_reader(function):
        return True
    if name not in _DATE_NAMES:
        return False

    owner = getattr(function, "__self__", first_argument)
    if issubclass(owner if isinstance(owner, type) else type(owner), date):
        return True
    # A library's function, such as Django's `timezone.now`, asks a date class in turn. A method may be a simulation's.
    is_plain_function = type(function) is FunctionType and function.__qualname__ == name
    return is_plain_function and not is_user_namespace(function.__globals__)


def _is_given_a_time(function: Any, first_argument: Any, argument_count: int) -> bool:
    """Return whether a function that can read the date gets a time to convert instead."""
    if function is time.strftime:
        return argument_count == 2
    if _is_clock_reader(function):
        return first_argument is not sys.monitoring.MISSING and first_argument is not None
    if _get_name(function) in _DATE_PARSERS:
        return type(first_argument) is not str or first_argument not in _DATE_NAMES
    return False


def _is_clock_reader(function: Any) -> bool:
    return any(function is reader for reader in _CLOCK_READERS)


def _get_name(function: Any) -> object:
    """Return the name of a function, method or class, without calling any `__getattr__` of the user's."""
    if isinstance(function, type) or hasattr(type(function), "__self__") or hasattr(type(function), "__code__"):
        return getattr(function, "__name__", None)
    return None
