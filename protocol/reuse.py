"""The names that clients, pools and the broker share for reusing results."""

from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache
from typing import Final, NamedTuple

from .limits import DELAY_MAX_MS

# A worker saves a value with this name if its code differs from the fingerprint in the job's header REUSE, or if a
# declared file of a study has changed. Neither the job's result nor its saved values are then reused.
# The value is then true. A false value only keeps a study from deleting the saved value INPUTS when the job is done.
OTHER_CODE: Final = "penstock.other-code"
SAVED_TYPES: Final = "penstock.types"  # The saved value that describes the types in a job's other saved values.
# The saved value with the record of the files and other inputs that a job has used. A small result of a command of
# `job run --resume` has the record under this key instead.
INPUTS: Final = "penstock.inputs"
REQUEST_EVENT: Final = "penstock.request"  # A client raises this audit event, so that a record shows its use.
ANY_AGE_MS: Final = DELAY_MAX_MS  # `reuse=True` takes any result that the queue still has.
TESTING_WORKER: Final = "penstock-testing"  # The worker of `penstock.testing` compares fingerprints as a pool does.
# The argument of `append` for the calls of a study. It says what becomes of the values that earlier jobs have saved.
SAVED_VALUES: Final = "saved_values"
CONTINUE = "continue"
DISCARD = "discard"
LOOKUPS_MAX: Final = 2_000  # The most fingerprints that one request looks up.


class Ambient(NamedTuple):
    """A digest of the time zone of a process, and the name of its default encoding."""

    time_zone: str
    encoding: str


class RecordOptions(NamedTuple):
    """The contents of the header RECORDED, which asks a worker to record the inputs of a call."""

    function: str = ""  # a digest that is equal for the calls of one function
    is_versioned: bool = False  # The option `version` stands for the code and the libraries.
    has_files: bool = False  # whether the user has given the option `files`
    has_age: bool = False  # whether the user has given an age in the option `reuse`
    ambient: Ambient | None = None  # the program's settings, if the pool is its own

    def pack(self) -> str:
        flags = {"+version": self.is_versioned, "+files": self.has_files, "+age": self.has_age}
        return " ".join([self.function + "".join(flag for flag in flags if flags[flag]), *(self.ambient or ())])


@lru_cache(maxsize=1_000)
def unpack_record_options(header: str) -> RecordOptions:
    start, *settings = header.split(" ")
    function, *flags = start.split("+")
    ambient = Ambient(*settings) if len(settings) == len(Ambient._fields) else None
    return RecordOptions(function, "version" in flags, "files" in flags, "age" in flags, ambient)


def pack_seeds(seeds: Mapping[str, str]) -> str:
    """Return the header SEEDS for the digests of a program's global generators, which are given by package."""
    return " ".join(f"{package}={digest}" for package, digest in sorted(seeds.items()))


def unpack_seeds(header: str) -> dict[str, str]:
    items = (item.partition("=") for item in header.split())
    return {package: digest for package, _, digest in items}


class Stored(StrEnum):
    """What the broker has for the fingerprint of a call. Only DONE and UNFINISHED jobs may be reused."""

    DONE = "done"
    UNFINISHED = "unfinished"
    NOTHING = ""
    FAILED = "failed"
    GONE = "gone"
    OLD = "old"
    RETRIED = "retried"
    OTHER_CODE = "other_code"
    OTHER_TENANT = "other_tenant"
