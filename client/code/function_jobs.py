"""Makes the jobs that call plain functions. `client/jobs/functions.py` describes their arguments."""

import io
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import msgpack

from ...common.errors import InvalidArgument
from ...protocol import values
from ...protocol.headers import FUNCTION, PICKLED
from ...protocol.pythons import PYTHON
from ..jobs.functions import APPENDIX_END, name_of
from ..jobs.inputs import Inputs
from ..jobs.packed_jobs import pack_calls


def function_job(
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    pickled: bool,
    final: bool = True,
    pickled_results: bool = False,
) -> tuple[str, dict[str, Any]]:
    """Return the task and the arguments of a job that calls this function. Raises InvalidArgument.

    With `pickled` or `pickled_results`, the whole call is pickled for the task PICKLED. Otherwise the task FUNCTION
    gets the function's name and plain arguments. With `final`, an exception makes the job dead at once.

    If the pickle contains bytecode, the Python version is appended to it.
    """
    if pickled or pickled_results:
        data = _pickle((function, tuple(args), dict(kwargs)))
        if b"_make_function" in data:  # cloudpickle emits this name for any bytecode
            # The appendix is followed by its length and an end marker, so that `read_appendix` can find it.
            appendix = msgpack.packb({"python": PYTHON})
            data += appendix + len(appendix).to_bytes(4, "big") + APPENDIX_END
        return PICKLED, {"call": data, "final": final} | ({"pickled_results": True} if pickled_results else {})

    if isinstance(function, partial):  # Python flattens nested partials, so one level is enough
        args = (*function.args, *args)
        kwargs = {**function.keywords, **kwargs}
        function = function.func
    return FUNCTION, {"function": name_of(function), "args": list(args), "kwargs": dict(kwargs), "final": final}


def pack_function_calls(
    function: Any, iterables: Sequence[Iterable[Any]], pickled: bool, options: Mapping[str, Any]
) -> tuple[list[bytes], list[Inputs | None]]:
    """Pack the calls of `Client.map` for a plain function.

    Return the body of each job, and its inputs (the other jobs whose results it takes). The list of inputs is empty if
    no job has any.
    """
    # Unless the caller has asked for retries, an exception is the call's final outcome.
    is_final = "max_failures" not in options

    def pack_call(number: int, args: Sequence[Any], has_inputs: bool) -> bytes:
        _, call = function_job(function, args, {}, pickled, is_final)
        return values.pack(call)

    return pack_calls(zip(*iterables, strict=False), pack_call)


def make_pickling_error(error: Exception) -> InvalidArgument:
    text = f"{type(error).__name__}: {error}"
    hint = ""
    if "through inheritance" in text:  # A lock, value or queue of multiprocessing says this.
        text = text.partition("; move ")[0]  # A lock in a module would not be shared.
        hint = 'write manager = multiprocessing.Manager(), and pass manager.Lock(), .Value("i", 0) or .Queue()'
    return InvalidArgument(f"the call cannot be pickled: {text}", hint)


def _pickle(call: tuple[Any, ...]) -> bytes:
    from ...capture.objects.reducers import Pickler  # It imports cloudpickle, which is slow.

    try:
        Pickler(file := io.BytesIO()).dump(call)
    except Exception as error:  # pickling runs user code, which can raise anything
        raise make_pickling_error(error) from error
    return file.getvalue()
