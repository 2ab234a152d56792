"""Tells which Python has compiled bytecode that releases up to 0.10.0 have stored without a label.

Those releases ran on Python 3.11 to 3.15. All bytecode has the instruction RESUME near its start, and its encoding
differs between these versions, except between 3.11 and 3.12. An instruction is an opcode and an argument of one byte.
"""

from typing import Final

from ...protocol.pythons import PYTHON, format_python

# The opcode of RESUME, from each of these versions on.
_RESUME_3_11: Final = 151
_RESUME_3_13: Final = 149
_RESUME_3_14: Final = 128


def find_other_python(instructions: bytes) -> str | None:
    """Return the name of the Python that has compiled these instructions, or None if it is this Python."""
    python = identify_python(instructions)
    return None if python == format_python(PYTHON) else python


def identify_python(instructions: bytes) -> str | None:
    """Return the name of the Python that has compiled these instructions, or None if there are none."""
    for offset in range(0, len(instructions), 2):
        opcode, argument = instructions[offset : offset + 2]
        if opcode == _RESUME_3_11:
            return "Python 3.11 or 3.12"
        if opcode == _RESUME_3_13 and argument == 0:  # Up to 3.12, this opcode with another argument copies a closure.
            return "Python 3.13"
        if opcode == _RESUME_3_14:
            has_cache_entry = instructions[offset + 2 : offset + 4] == b"\0\0"
            return "Python 3.15" if has_cache_entry else "Python 3.14"
    return None
