"""The settings of a process on which any call may depend without reading a variable: time zone, encoding and locale."""

import codecs
import locale
import os
import time
from functools import lru_cache
from typing import Final

from ...protocol.reuse import Ambient
from ..code.variables import digest_of_text

LOCALE_VARIABLES: Final = ("LANG", "LC_ALL", "LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")
_CATEGORIES: Final = (locale.LC_COLLATE, locale.LC_MONETARY, locale.LC_NUMERIC, locale.LC_TIME)
_SAMPLE_INTERVAL_S: Final = 61 * 86_400  # A zone is recognized by its offsets at such intervals, from 1970 to 2038.


def read_ambient() -> Ambient:
    """Return the settings that are in effect, however the variables spell them."""
    time_zone = _digest_time_zone(os.environ.get("TZ"), time.tzname)
    return Ambient(time_zone, codecs.lookup(locale.getpreferredencoding(False)).name)


@lru_cache(maxsize=10)
def _digest_time_zone(variable: str | None, names: tuple[str, str]) -> str:
    """Return a digest of the local time zone. The arguments only make the cache expire."""
    samples = map(time.localtime, range(_SAMPLE_INTERVAL_S, 2**31, _SAMPLE_INTERVAL_S))
    return digest_of_text(repr([(sample.tm_gmtoff, sample.tm_zone) for sample in samples]))[:6].hex()


def has_locale() -> bool:
    """Return whether code has set a locale. Python itself sets only the category for characters."""
    return any(locale.setlocale(category) != "C" for category in _CATEGORIES)
