"""Parses times typed into a form. Pages show times in the browser's time zone, so forms send that zone too."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo

from ...common.errors import InvalidArgument, shown
from ...common.text.moments import past_moment

# Two distant time zones. A time that means the same in both is either relative or includes its own zone.
DISTANT_ZONES: Final = (timezone(timedelta(hours=-12)), timezone(timedelta(hours=14)))


def parse_time_field(form: Mapping[str, Any], field: str) -> datetime:
    """Parse a form field as a time in the zone given by the `zone` field. Raise InvalidArgument if that fails.

    Without a zone, accept only a time that does not depend on one, such as a relative time.
    """
    text = str(form.get(field, ""))
    name = str(form.get("zone", "")).strip()
    now = datetime.now(UTC)
    if name:
        return past_moment(text, now.astimezone(_load_zone(name)), field)

    moments = [_try_parse(text, now.astimezone(zone), field) for zone in DISTANT_ZONES]
    if moments[0] == moments[1]:
        return past_moment(text, now, field)
    raise InvalidArgument(f"{field} is {shown(text)}, which has no time zone", "give a time such as 2026-01-31T12:00Z")


def _try_parse(text: str, now: datetime, field: str) -> datetime | str:
    """Return the parsed time, or the error message if `text` is not a time."""
    try:
        return past_moment(text, now, field)
    except InvalidArgument as error:
        return str(error)


def _load_zone(name: str) -> tzinfo:
    try:
        return ZoneInfo(name)
    # The name may be an invalid path, an unknown zone or a directory.
    except (ValueError, LookupError, OSError) as error:
        raise InvalidArgument(f"there is no time zone {shown(name)}", "give a zone such as Europe/Berlin") from error
