"""Describes the zone of a time as [kind, name], and gives a time that zone again.

A time in ISO format has only an offset from UTC, with which its arithmetic would ignore daylight saving time.
"""

import os
from contextlib import suppress
from datetime import datetime, time, timezone, tzinfo
from importlib import import_module
from typing import Any, Final

from ..common.errors import InvalidArgument, ProtocolError, shown

_LOCAL_ZONE_FILE: Final = "/etc/localtime"


def split_zone(moment: datetime | time) -> list[str] | None:
    """Return [kind, name] for the zone of a time, or None if the time is naive or its offset says everything.

    The kind is "zoneinfo", "pytz", or "timezone" for a fixed offset with a name, such as "CET". The zones of dateutil
    count as zoneinfo's zones. Raises InvalidArgument for a zone that has no name, although its offset changes.
    """
    zone: Any = moment.tzinfo
    if zone is None:
        return None
    if type(zone) is timezone:
        name = zone.tzname(None)
        return None if name == timezone(zone.utcoffset(None)).tzname(None) else ["timezone", name]

    if type(key := getattr(zone, "key", None)) is str:
        return ["zoneinfo", key]
    if _has_fixed_offset(zone):
        return None
    if hasattr(zone, "localize") and type(zone.zone) is str:
        return ["pytz", zone.zone]
    if key := _find_dateutil_key(zone):
        return ["zoneinfo", key]
    raise InvalidArgument(
        f"the time zone {shown(zone)} has no name, so the time would arrive without its daylight saving rules",
        'send x.astimezone(ZoneInfo("Europe/Berlin")) with the name of your zone, or x.astimezone(UTC)',
    )


def attach_zone[Moment: (datetime, time)](moment: Moment, kind: str, name: str) -> Moment:
    """Return a time with the zone that `split_zone` has described. Raises ProtocolError if the zone is unknown."""
    match kind:
        case "zoneinfo":
            return moment.replace(tzinfo=_load_zone(name))
        case "timezone" if (offset := moment.utcoffset()) is not None:
            return moment.replace(tzinfo=timezone(offset, name))
        case "pytz":
            return _attach_pytz_zone(moment, name)
    raise ProtocolError(f"the kind of time zone {shown(kind)} is unknown")


def _load_zone(name: str) -> tzinfo:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # Imported late to keep startup fast.

    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError as error:
        raise ProtocolError(
            f"this machine does not know the time zone {shown(name)}", "run `pip install --upgrade tzdata`"
        ) from error


def _attach_pytz_zone[Moment: (datetime, time)](moment: Moment, name: str) -> Moment:
    """Return a time with a zone of pytz, which has one object for each offset of a zone.

    Arithmetic never changes that offset. So the time stays as it is if pytz or its object for the offset is missing.
    """
    try:
        zone: Any = import_module("pytz").timezone(name)
    except ModuleNotFoundError:
        return moment

    if isinstance(moment, datetime):
        # The first variant is right unless arithmetic has crossed a change of the clocks, or `localize` was not used.
        for variant in (moment.astimezone(zone).tzinfo, *reversed(zone._tzinfos.values())):
            if (zoned := moment.replace(tzinfo=variant)).utcoffset() == moment.utcoffset():
                return zoned
        return moment
    return moment.replace(tzinfo=zone)


def _has_fixed_offset(zone: tzinfo) -> bool:
    if getattr(zone, "_trans_list", None) == ():  # dateutil has read a zone without transitions, such as UTC.
        return True
    with suppress(Exception):  # A user's subclass of `tzinfo` may not expect None.
        return zone.utcoffset(None) is not None
    return False


def _find_dateutil_key(zone: tzinfo) -> str:
    """Return the name that zoneinfo has for a zone of dateutil, or "" if it has none."""
    if type(zone).__name__ == "tzlocal":
        path = os.environ.get("TZ", "").removeprefix(":") or _LOCAL_ZONE_FILE
    else:
        path = getattr(zone, "_filename", "")
    if path == _LOCAL_ZONE_FILE:
        path = os.path.realpath(path)

    key = path.rpartition("zoneinfo/")[2]
    try:
        _load_zone(key)
    except ProtocolError, ValueError, OSError:
        return ""
    return key
