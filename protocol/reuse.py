"""The names that clients, pools and the broker share for reusing results."""

from enum import StrEnum
from typing import Final

# A worker saves a value with this name if its code differs from the fingerprint in the job's header REUSE, or if a
# declared file of a study has changed. Neither the job's result nor its saved values are then reused.
# The value is then true. A false value only keeps a study from deleting the saved value INPUTS when the job is done.
OTHER_CODE: Final = "penstock.other-code"
SAVED_TYPES: Final = "penstock.types"  # The saved value that describes the types in a job's other saved values.
INPUTS: Final = "penstock.inputs"  # The saved value with the record of the files and other inputs that a job has used.
# The flags in the header RECORDED: `version` stands for code and libraries, and the executor has the option `files`.
VERSIONED = "+version"
DECLARES_FILES = "+files"
TESTING_WORKER: Final = "penstock-testing"  # The worker of `penstock.testing` compares fingerprints as a pool does.
# The argument of `append` for the calls of a study. It says what becomes of the values that earlier jobs have saved.
SAVED_VALUES: Final = "saved_values"
CONTINUE = "continue"
DISCARD = "discard"
LOOKUPS_MAX: Final = 2_000  # The most fingerprints that one request looks up.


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
