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
_TESTS: Final = frozenset({"__contains__", "setdefault"})  # With these methods, a call may supply a missing variable.
_LOOKUPS: Final = _TESTS | {"__getitem__", "get", "getenv", "expandvars", "repl"}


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

        self._digests = variables
        self._tested: set[str] = set()  # These variables must have the program's values when the call ends.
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
            if names := [name for name in self._tested if digest_value(name) != self._digests[name]]:
                self._refusal = self._refusal or _make_variable_error(min(names))
        return self._refusal

    def check_arguments(self, reader: FrameType) -> None:
        if self._is_watching and origin_of(reader) in (Origin.CALL, Origin.KEPT):
            message = "the call reads sys.argv, but a shared pool lacks the program's arguments"
            self._refuse(InvalidArgument(message, ARGUMENTS_REMEDY))

    def _check_name(self, name: str) -> Any:
        if name in self._differing:
            frame = sys._getframe(1)
            if frame.f_code.co_name != "__getitem__":  # The call sets or deletes the variable itself.
                self._differing.discard(name)
            elif (method := _find_lookup_of_user(frame)) in _TESTS:
                self._tested.add(name)
            elif method:
                self._refuse(_make_variable_error(name))
        return self._encode_name(name)

    def _refuse(self, error: InvalidArgument) -> NoReturn:
        self._refusal = error
        raise error


def _make_variable_error(name: str) -> InvalidArgument:
    return InvalidArgument(
        f"the call reads the variable {name}, which the program has set, but the pool has another value",
        f"pass it as an argument, or write Executor(env=[{name!r}]) if the pool has --allow '*'",
    )


def _find_lookup_of_user(frame: FrameType) -> str:
    """Return the method with which the user's code looks up one variable for a call, or "" for any other reader.

    Libraries do not count, because they also set variables of their own in the program.
    """
    method = ""
    while frame.f_back is not None and frame.f_code.co_name in _LOOKUPS and not is_user_namespace(frame.f_globals):
        method = frame.f_code.co_name
        frame = frame.f_back
    # `dict(os.environ)` calls `__getitem__` too, but without the operator for brackets.
    is_copy = method == "__getitem__" and opname[frame.f_code.co_code[frame.f_lasti]] != "BINARY_OP"
    is_of_call = is_user_namespace(frame.f_globals) and origin_of(frame) in (Origin.CALL, Origin.KEPT)
    return method if is_of_call and not is_copy else ""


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
