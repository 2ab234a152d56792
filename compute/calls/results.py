"""Turns the value or the exception of a call into the bytes that its job stores."""

import pickle
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, Final

from ...client.types.job_errors import ARGUMENTS_MAX, SAVED_ERROR, WithoutInit, arguments_of, keep_pickle
from ...client.values.converter import ANY
from ...client.values.plain_values import SCALARS, is_converted
from ...common.errors import InvalidArgument, StorageFull, TooLarge
from ...protocol.large_values import InPieces, pack_stub
from ...protocol.values import pack, pack_plain, pack_small, pack_small_plain, unpack
from ..tasks.built_in_values import simplify
from ..tasks.current_job import Running, running_call
from ..tasks.job_metadata import JobMetadata
from ..tasks.result_error import DID_RUN, PICKLE_HINT, ResultError, unsendable
from ..tasks.saved_values import JobOrigin
from ..tasks.task import Task
from .shipped_programs import shipped_programs


class Encoder:
    """Packs results without pickle. A task may also return the dataclasses and models of its annotation."""

    is_pickled = False  # A pickle has the record of its call's inputs at its end. Other records are saved values.

    def __init__(self, task: Task[..., Any] | None = None) -> None:
        """Create an encoder for the results of `task`, or for the calls of an executor if `task` is None."""
        self._task = task
        self._converter = ANY if task is None else task._result_converter
        # Whether a plain result may need a soft mark.
        self._names_container = any(issubclass(cls, tuple | dict) for cls in self._converter.named_classes)

    def pack(self, result: Any, record: bytes = b"", is_plain: bool = False) -> bytes | InPieces:
        """Serialize a result. Raises ResultError.

        A large result may be returned as `InPieces`, which is packed but not joined. `record` has the inputs of the
        call, and only `PicklingEncoder` uses it. `is_plain` asks for the plain form, which every submitter can read.
        """
        if type(result) is InPieces:
            return result

        # The outer `try` turns any failure into ResultError. The inner one falls back to converting the result.
        try:
            try:
                if is_plain:
                    data = pack_plain(result, InPieces)
                    return _mark_lost_class(data, result) if self._names_container else data
                if type(result) not in SCALARS:
                    result = simplify(self._converter, result)
                return pack(result, InPieces)
            except InvalidArgument:
                # The result is not a plain value. It can be converted only if it fits the task's return annotation.
                if self._task is None:
                    raise
                if self._task._returns is not None:
                    from ..tasks.typed_results import pack_converted  # Most tasks return plain values.

                    data = pack_converted(result, self._converter, is_plain)
                    return _add_soft_mark(data) if is_plain and self._names_container else data
                if is_converted(type(result)):
                    hint = f"annotate the task with `-> {type(result).__name__}`"
                    raise InvalidArgument("its type is not the return annotation of the task", hint) from None
                raise
        except InvalidArgument as error:
            # The serializer's traceback would not help.
            raise unsendable(error, PICKLE_HINT if self._task is None else "") from None
        except BaseException as error:  # Converting a value runs its own code, which can raise anything.
            raise unsendable(error) from error

    def pack_all(self, results: Sequence[Any], is_plain: bool) -> list[bytes] | None:
        """Serialize the results of a batch in one step, or return None if any of them needs `pack`."""
        if is_plain:
            return None if self._names_container else pack_small_plain(results)
        if self._converter is not ANY and not SCALARS.issuperset(map(type, results)):
            try:
                results = [simplify(self._converter, result) for result in results]
            except Exception:  # `pack` fails only the job with the wrong result.
                return None
        return pack_small(results)

    def pack_item(self, result: Any, is_plain: bool) -> bytes:
        """Serialize the result of one call of a block. Raises ResultError."""
        try:
            return pack_plain(result) if is_plain else pack(result)
        except InvalidArgument as error:
            raise unsendable(error, PICKLE_HINT) from None

    def attach_details(self, error: BaseException, running: Running | None = None) -> None:
        """Add to an exception whatever its receiver needs besides its text. `running` defaults to the running call."""


def _mark_lost_class(data: bytes | InPieces, result: Any) -> bytes | InPieces:
    """Return the plain form `data` of a result, with a soft mark if the result has lost a class in it."""
    with suppress(InvalidArgument):  # Such a result has only its plain form.
        if _count_bytes(pack(result, InPieces)) != _count_bytes(data):
            return _add_soft_mark(data)
    return data


def _count_bytes(data: bytes | InPieces) -> int:
    return sum(map(len, data.buffers)) if isinstance(data, InPieces) else len(data)


def _add_soft_mark(data: bytes | InPieces) -> bytes | InPieces:
    from ...protocol.soft_marks import add_soft_mark  # Few tasks need it.

    if isinstance(data, InPieces):  # Copy only the start, which has the outermost header and an item's header.
        return InPieces([add_soft_mark(b"".join(data.buffers[:2])), *data.buffers[2:]])
    return add_soft_mark(data)


class PicklingEncoder(Encoder):
    """Pickles results and exceptions."""

    is_pickled = True

    def pack(self, result: Any, record: bytes = b"", is_plain: bool = False) -> bytes | InPieces:
        pieces = _pickle_result(result)
        trailer = shipped_programs.load_support().make_trailer(record) if record else b""
        return super().pack(pieces[0] + trailer if len(pieces) == 1 else InPieces.of_bytes(pieces, trailer))

    def pack_all(self, results: Sequence[Any], is_plain: bool) -> None:
        return None

    def pack_item(self, result: Any, is_plain: bool) -> bytes:
        return b"".join(_pickle_result(result))

    def attach_details(self, error: BaseException, running: Running | None = None) -> None:
        if isinstance(error, Exception) and not isinstance(error, ResultError):
            _attach_pickle(error, error, running or running_call())


_PLAIN: Final = Encoder()
_PICKLING: Final = PicklingEncoder()


def encoder_of_calls(is_pickled: bool) -> Encoder:
    """Return the encoder for the calls of an executor."""
    if is_pickled:
        _load_result_pickler()  # The import must not count as something that the call has done.
    return _PICKLING if is_pickled else _PLAIN


def inline_or_store(data: bytes | InPieces, origin: JobOrigin, job: JobMetadata) -> bytes:
    """Return a packed result as bytes, or store a large result and return a stub that refers to it.

    Raises ResultError if the result is too large for the broker, or if the storage is full.
    """
    # `InPieces` has the large buffers of a result, and the small pieces before and after them.
    buffers, head, tail = data if isinstance(data, InPieces) else InPieces([data])
    size = len(head) + sum(map(len, buffers)) + len(tail)
    limit = origin.result_max
    setting = "max_message"  # The option that the error tells the user to raise.

    try:
        # Store a result that is larger than `inline_max`. The last argument says whether it could still be sent inline.
        # If `store` returns nothing, it is sent that way.
        if size > origin.inline_max and (ref := origin.store(job, buffers, size <= limit)):
            return pack_stub([head, ref, tail])
    except TooLarge:  # Even a stored value cannot be this large, so report that limit below.
        limit = origin.client._connection.session.max_body
        setting = "max_value, which follows a lowered max_message"
    except StorageFull as error:
        raise ResultError(f"{DID_RUN}: {error}") from None

    if size > limit:
        raise ResultError(
            f"{DID_RUN}: the result has {size} bytes, but the broker's limit is {limit}: write it "
            f"to a file and return the path, or raise [storage] {setting}"
        )
    return b"".join([head, *buffers, tail])


@cache
def _load_result_pickler() -> Callable[[object], list[Any]]:
    return shipped_programs.load_support().load_result_pickler()


def _pickle_result(result: Any) -> list[Any]:
    """Return the pieces of a result's pickle. Raises ResultError."""
    try:
        return _load_result_pickler()(result)
    except Exception as error:  # The future raises pickle's own error, as with `ProcessPoolExecutor`.
        error.add_note(DID_RUN)
        failure = unsendable(error)
        _attach_pickle(error, failure, running_call())
        raise failure from error
    except BaseException as error:
        raise unsendable(error) from error


def _attach_pickle(error: Exception, carrier: Exception, running: Running | None) -> None:
    """Attach a pickle of `error` to `carrier`, the exception that fails the job.

    A pickle that is too large for an error is saved with the job instead. If the exception cannot be pickled, only its
    text is sent.
    """
    with suppress(Exception):
        data = _pickle_error(error)
        if len(data) <= ARGUMENTS_MAX or running is None or running.call is not None:
            # `running.call` is set in a block of calls. A block has its errors in its result, so any size fits.
            keep_pickle(carrier, data, has_room=running is not None)
            return

        # A program gets a shortened exception if the whole one cannot be saved or read.
        arguments = arguments_of(error)
        short_pickle = _dumps(type(error)(*unpack(arguments)) if arguments else WithoutInit(error, is_short=True))
        # The name after the pickle tells the program to read the saved value. The margin of 100 bytes leaves room
        # for that name. If even the short pickle is too large, a pickle of None replaces it.
        keep_pickle(
            carrier, (short_pickle if len(short_pickle) < ARGUMENTS_MAX - 100 else _dumps(None)) + SAVED_ERROR.encode()
        )
        running.first_job()._saved.save(SAVED_ERROR, lambda: data)


def _dumps(value: Any) -> bytes:
    return b"".join(_load_result_pickler()(value))


def _pickle_error(error: Exception) -> bytes:
    """Pickle an exception so that it can be loaded again.

    By default, unpickling calls the class with `error.args`, which fails if its `__init__` takes other arguments.
    """
    data = _dumps(error)
    try:
        pickle.loads(data)
    except Exception:  # Unpickling calls the exception's `__init__`, which can raise anything.
        return _dumps(WithoutInit(error))
    return data
