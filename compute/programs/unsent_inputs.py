"""Fails a call on a shared pool that reads the program's command line, or a variable that the program has set itself.

Neither is sent by default, because both may hold secrets. The description of its state only says what the pool lacks.
"""

import os
import sys
from collections.abc import Iterator, Mapping
from opcode import opname
from types import FrameType
from typing import Any, Final, NoReturn

from ...capture.code.surroundings import digest_value
from ...capture.inputs.origins import Origin, is_user_namespace, origin_of
from ...common.errors import InvalidArgument

ARGUMENTS_REMEDY: Final = "pass the values as arguments, or write Executor(state=True) if the pool's users may see them"
_LOOKUPS: Final = frozenset({"__getitem__", "get", "getenv", "__contains__", "expandvars", "repl"})


class UnsentInputs:
    """Watches `sys.argv` and `os.environ` from its creation until `end`.

    `variables` has the short digest of each variable that the program has set.
    """

    def __init__(self, has_arguments: bool, variables: Mapping[str, bytes]) -> None:
        self._refusal: InvalidArgument | None = None
        self._is_watching = True
        self._own_arguments = sys.argv
        if has_arguments:
            sys.argv = _WatchedArguments(sys.argv, self)

        self._differing = {name for name, digest in variables.items() if digest_value(name) != digest}
        # Each use of a variable goes through this attribute. The class may already belong to the recorder of inputs.
        self._encode_name = os.environ.encodekey
        if self._differing:
            os.environ.encodekey = self._check_name

    def end(self) -> InvalidArgument | None:
        """Stop watching. Return the error that a read has raised, because the call may have caught it."""
        if self._is_watching:
            self._is_watching = False
            os.environ.encodekey = self._encode_name
            if type(sys.argv) is _WatchedArguments:
                sys.argv = self._own_arguments
        return self._refusal

    def check_arguments(self, reader: FrameType) -> None:
        if self._is_watching and origin_of(reader) in (Origin.CALL, Origin.KEPT):
            self._refuse("the call reads sys.argv, but a shared pool lacks the program's arguments", ARGUMENTS_REMEDY)

    def _check_name(self, name: str) -> Any:
        if name in self._differing:
            frame = sys._getframe(1)
            if frame.f_code.co_name != "__getitem__":  # The call sets or deletes the variable itself.
                self._differing.discard(name)
            elif _is_lookup_of_user(frame):
                self._refuse(
                    f"the call reads the variable {name}, which the program has set, but the pool has another value",
                    f"pass it as an argument, or write Executor(env=[{name!r}]) if the pool has --allow '*'",
                )
        return self._encode_name(name)

    def _refuse(self, message: str, remedy: str) -> NoReturn:
        self._refusal = InvalidArgument(message, remedy)
        raise self._refusal


def _is_lookup_of_user(frame: FrameType) -> bool:
    """Return whether the user's code looks up one variable for a call. Libraries also set variables."""
    method = ""
    while frame.f_back is not None and frame.f_code.co_name in _LOOKUPS and not is_user_namespace(frame.f_globals):
        method = frame.f_code.co_name
        frame = frame.f_back
    # `dict(os.environ)` calls `__getitem__` too, but without the operator for brackets.
    is_copy = method == "__getitem__" and opname[frame.f_code.co_code[frame.f_lasti]] != "BINARY_OP"
    return not is_copy and is_user_namespace(frame.f_globals) and origin_of(frame) in (Origin.CALL, Origin.KEPT)


class _WatchedArguments(list[str]):
    """Stands in for `sys.argv`. Only the name of the program may be read, which `argparse` does for its messages."""

    def __init__(self, arguments: list[str], watch: UnsentInputs) -> None:
        super().__init__(arguments)
        self._watch = watch

    def __getitem__(self, index: Any) -> Any:
        if index != 0:
            self._watch.check_arguments(sys._getframe(1))
        return super().__getitem__(index)

    def __len__(self) -> int:
        self._watch.check_arguments(sys._getframe(1))
        return super().__len__()

    def __iter__(self) -> Iterator[str]:
        self._watch.check_arguments(sys._getframe(1))
        return super().__iter__()

    def __contains__(self, word: object) -> bool:
        self._watch.check_arguments(sys._getframe(1))
        return super().__contains__(word)
