"""Decides whether a client or pool creates OpenTelemetry spans. By default, the tracing module is not even imported."""

import logging
import os
from functools import cache
from typing import TYPE_CHECKING

from ..common.errors import InvalidArgument, NotFound, shown
from ..common.installation import install_hint
from ..common.library_values import to_built_in

if TYPE_CHECKING:
    from .tracing import Tracing

VARIABLE = "PENSTOCK_TRACING"

log = logging.getLogger("penstock")


def choose_tracing(requested: bool | None) -> Tracing | None:
    """Return a Tracing object, or None if tracing is off. If `requested` is None, PENSTOCK_TRACING decides.

    Raises InvalidArgument, or NotFound if OpenTelemetry is not installed. If only the variable asks for tracing, a
    missing library is just a warning, because the program may merely have inherited the variable.
    """
    requested = to_built_in(requested)
    if requested is not None and not isinstance(requested, bool):
        raise InvalidArgument(f"tracing is {shown(requested)}", "give True or False")
    if not (_is_enabled_by_variable() if requested is None else requested):
        return None

    try:
        from .tracing import Tracing
    except ImportError as error:
        if error.name is None or not error.name.startswith("opentelemetry"):
            raise
        message = "tracing needs opentelemetry-api"
        hint = install_hint("otel")
        if requested:
            raise NotFound(message, hint) from error
        _warn(f"{message}: {hint}")
        return None
    return Tracing()


def tracing_of_pool() -> Tracing | None:
    """Return the Tracing object for a pool process, or None if tracing is off.

    This sets up the OpenTelemetry SDK, unless the user's tasks module has already done so.
    """
    tracing = choose_tracing(None)
    if tracing is not None and (reason := tracing.set_up_sdk()):
        _warn(f"the pool makes no traces: {reason}")
        return None
    return tracing


def _is_enabled_by_variable() -> bool:
    value = os.environ.get(VARIABLE, "")
    if value not in ("", "0", "1"):
        raise InvalidArgument(f"{VARIABLE} is {shown(value)}", "set it to 1 or 0")
    return value == "1"


@cache
def _warn(message: str) -> None:
    """Log a warning only once in each process, since a task may connect for every job."""
    log.warning("%s", message)
