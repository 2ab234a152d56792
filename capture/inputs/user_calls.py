"""Notices that the user's own code reads the date or sets the locale, for which Python has no audit event.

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
from types import CodeType, FrameType, FunctionType
from typing import Any, Final

from .origins import is_user_namespace, task_packages

_PACKAGE: Final = __name__.partition(".")[0]
_STANDARD_PREFIXES: Final = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
_TOOL_IDS: Final = (4, 3)  # Python reserves the other ids for debuggers, profilers and the like.
_DATE_NAMES: Final = ("now", "utcnow", "today")
_CLOCK_READERS: Final = (time.localtime, time.gmtime, time.ctime, time.asctime)  # They read it if they get no argument.
_DATE_PARSERS: Final = ("Timestamp", "to_datetime", "datetime64")  # They read it for the argument "now" or "today".


def watch_user_calls(on_date: Callable[[FrameType], None], on_locale: Callable[[], None]) -> bool:
    """Report such calls from now on. `on_date` gets the calling frame. Return False if other tools prevent that."""
    monitoring = sys.monitoring
    tool = next((tool for tool in _TOOL_IDS if monitoring.get_tool(tool) is None), None)
    if tool is None:
        return False

    def on_start(code: CodeType, offset: int) -> object:
        if _may_be_users(code, sys._getframe(1).f_globals):
            monitoring.set_local_events(tool, code, monitoring.events.CALL)
        return monitoring.DISABLE

    def on_call(code: CodeType, offset: int, function: Any, first_argument: Any) -> object:
        if function is locale.setlocale:
            on_locale()
        frame = sys._getframe(1)
        if not _may_read_date(function, first_argument) or not is_user_namespace(frame.f_globals):
            return monitoring.DISABLE

        # The byte after the instruction is its number of arguments. The next call from here may have other arguments.
        if not _is_given_a_time(function, first_argument, code.co_code[offset + 1]):
            on_date(frame)
        return None

    monitoring.use_tool_id(tool, "penstock")
    monitoring.register_callback(tool, monitoring.events.PY_START, on_start)
    monitoring.register_callback(tool, monitoring.events.CALL, on_call)
    monitoring.set_events(tool, monitoring.events.PY_START)
    atexit.register(monitoring.free_tool_id, tool)  # Code still runs after Python has cleared this module's globals.
    return True


def add_task_package(package: str) -> None:
    """Count the package of a task as the user's code from now on, including its code that has already run."""
    if package not in task_packages:
        task_packages.add(package)
        sys.monitoring.restart_events()


def _may_be_users(code: CodeType, namespace: dict[str, Any]) -> bool:
    """Rule out most code of libraries. This runs in the middle of any other code, so it only compares strings."""
    package = str(namespace.get("__name__")).partition(".")[0]
    if package in task_packages:
        return True
    path = code.co_filename
    return package != _PACKAGE and "-packages/" not in path and not path.startswith(_STANDARD_PREFIXES)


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
