"""The digests of environment variables, and the variables that reuse treats specially."""

import sys
from hashlib import sha256
from typing import Final

MISSING: Final = b"missing"
LIBRARY_PATH: Final = "DYLD_LIBRARY_PATH" if sys.platform == "darwin" else "LD_LIBRARY_PATH"
# On the nodes of `Executor.cluster`, SETUP holds the digest of `setup`. OF_SETUP holds a digest for each variable that
# `setup` has set. A call that reads a variable or runs a command depends on SETUP instead of these variables.
SETUP = "PENSTOCK_SETUP"
OF_SETUP = "PENSTOCK_OF_SETUP"
PATH_BEFORE: Final = "PENSTOCK_PATH_BEFORE_SETUP"
LIBRARY_PATH_BEFORE: Final = "PENSTOCK_LIBRARY_PATH_BEFORE_SETUP"
# These have the directories that `setup` has put into PYTHONPATH, and the warnings that workers pass on to the program.
SETUP_PATH = "PENSTOCK_SETUP_PATH"
SETUP_WARNINGS = "PENSTOCK_SETUP_WARNINGS"
SETUP_FILES: Final = "PENSTOCK_SETUP_FILES"  # a packed record of the files that `setup` has used, in hexadecimal


def digest_of_text(text: str) -> bytes:
    return sha256(text.encode(errors="surrogatepass")).digest()[:16]


def digest_of_variable(name: str, value: str | None) -> bytes:
    return MISSING if value is None else digest_of_text(f"{name}={value}")
