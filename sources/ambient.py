"""The settings of a process on which any call may depend without reading a variable: time zone, encoding and locale."""

import codecs
import locale
import os
import re
import sys
import time
from functools import lru_cache
from hashlib import sha256
from typing import Final

from ..protocol.reuse import Ambient

# The pool or the batch system sets these variables, or they differ in every session.
VOLATILE: Final = re.compile(
    r"(PENSTOCK|PMIX?|OMPI|MPI|HYDRA|SSH|XDG|PYTEST)_|.*_(NUM_THREADS|MAX(IMUM)?_THREADS|VISIBLE_DEVICES)$"
    r"|SLURM_(?!ARRAY_TASK_ID)|PBS_(?!ARRAY)|LSB_(?!JOBINDEX)|(TMPDIR|TEMP|TMP|HOSTNAME|PWD|OLDPWD|JOB_ID|PYTHONPATH|_)$"
)
LOCALE_VARIABLES: Final = ("LANG", "LC_ALL", "LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")
_CATEGORIES: Final = (locale.LC_COLLATE, locale.LC_MONETARY, locale.LC_NUMERIC, locale.LC_TIME)
_SAMPLE_INTERVAL_S: Final = 61 * 86_400  # A zone is recognized by its offsets at such intervals, from 1970 to 2038.


def read_ambient() -> Ambient:
    """Return the settings that are in effect, however the variables spell them."""
    time_zone = _digest_time_zone(os.environ.get("TZ"), time.tzname)
    encoding = "utf-8" if sys.flags.utf8_mode else locale.getencoding()  # `getpreferredencoding` may give a warning.
    return Ambient(time_zone, codecs.lookup(encoding).name)


@lru_cache(maxsize=10)
def _digest_time_zone(variable: str | None, names: tuple[str, str]) -> str:
    """Return a digest of the local time zone. The arguments only make the cache expire."""
    samples = map(time.localtime, range(_SAMPLE_INTERVAL_S, 2**31, _SAMPLE_INTERVAL_S))
    return sha256(ascii([(sample.tm_gmtoff, sample.tm_zone) for sample in samples]).encode()).hexdigest()[:12]


def has_locale() -> bool:
    """Return whether code has set a locale. Python itself sets only the category for characters."""
    return any(locale.setlocale(category) != "C" for category in _CATEGORIES)
