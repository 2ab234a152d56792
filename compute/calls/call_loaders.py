"""Loads the calls of an executor, whose function arrives as a name or as a pickle.

The parameters of the functions `load_...` are the fields of a job's body. A pool refuses a job with another field, so a
newer program cannot have an option ignored.

A *block* is a job that contains several calls. If a call is *final*, its exception rules out a retry. A *bundle* is a
copy of the submitting program's code.
"""

import pickle
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, Final

from ...client.jobs.functions import HOOKS_ARGUMENT, TASK_ARGUMENT, make_python_mismatch_error, read_appendix
from ...common.errors import InvalidArgument, PenstockError
from ...protocol import values
from ...protocol.headers import AS_TASK, FROM_PARENTS, FUNCTION, REUSE, without_suffix
from ...protocol.large_values import is_stub
from ...protocol.pythons import PYTHON
from ..tasks.current_job import Running, running_call
from ..tasks.job_metadata import Headers
from ..tasks.local_tasks import validate_call
from ..tasks.result_error import InitializerFailed
from ..tasks.retry_later import mark_refusal
from ..tasks.signature import Signature
from ..tasks.task import Task
from .blocks import NUMBERS, Call, run_block
from .loaded_call import FinalError, LoadedCall
from .lost_members import read_with_members
from .results import encoder_of_calls
from .shipped_programs import shipped_programs
from .task_loader import TaskLoader, arguments_of

if TYPE_CHECKING:
    from ..programs.support import ProgramSupport

CALLS_USER_CODE = True  # `capture/inputs/origins.py` counts what the called code reads as an input.

_IMMUTABLE: Final = NUMBERS | {str, bytes}


class CallLoader:
    """Turns the jobs of an executor into calls. `load_fields` takes the fields of a job's body."""

    is_of_program = True

    def __init__(self, name: str, load_fields: Callable[..., LoadedCall], is_pickled: bool) -> None:
        self.is_pickled = is_pickled
        self._load_fields = load_fields
        self._signature = Signature(name, load_fields, 0)
        self._checked_form: tuple[object, ...] | None = None  # the names and types of the fields that passed last

    def check_submitter(self, running: Running) -> None:
        """Do nothing, because the function is not known before the call is loaded."""

    def load(self, body: bytes, headers: Headers) -> LoadedCall:
        if self.is_pickled or not values.may_name_classes(body):
            return self._load(arguments_of(body))

        lost: list[values.LostMember] = []
        with values.lost_members.set(lost):
            fields = arguments_of(body)

        # Loading a call imports its function's module, which may define the classes of the arguments.
        is_imported = str(fields.get("function")).partition(":")[0] in sys.modules
        call = self._load(fields)
        return call if is_imported and not lost else self._load(read_with_members(arguments_of, body))

    def load_batch(self, jobs: list[dict[str, Any]], spare: tuple[Running, bytes] | None = None) -> LoadedCall:
        """Load this rank's jobs of an MPI batch task as one call, whose only argument is the list of their arguments.

        `jobs` has the fields of each job's body. A rank without jobs takes the function from the `spare` job, which is
        given with its packed body, and calls it with an empty list.
        """
        running = running_call()
        calls = list[LoadedCall]()
        assert running is not None
        assert spare is not None

        # Load each job inside `with job`, which makes it the current job. The spare job's body may be a stub, which
        # only refers to a stored value that has to be fetched first.
        job_fields = [
            (Running(running.origin, (metadata,)), fields)
            for metadata, fields in zip(running.metadata, jobs, strict=True)
        ]
        if not job_fields:
            job, body = spare
            job_fields = [(job, arguments_of(job.origin.fetch_body(job.metadata[0], body) if is_stub(body) else body))]
        for job, fields in job_fields:
            with job:
                calls.append(self._load(fields))

        first = calls[0]
        # Each loaded call has the arguments `([job_arguments],)`. The slice leaves out the spare job.
        arguments = [call.args[0][0] for call in calls[: len(jobs)]]
        finals = [call.is_final() for call in calls]
        # The first True allows pickled results, and the second says that the function is a task.
        return LoadedCall(
            first.function, (arguments,), {}, encoder_of_calls(True), True, is_batch=True, finals=finals,
            hooks=first.hooks,
        )  # fmt: skip

    def _load(self, fields: dict[str, Any]) -> LoadedCall:
        # The check looks only at names and types, except that it also looks into the keyword arguments.
        form = *fields, *map(type, fields.values())
        if form != self._checked_form or fields.get("kwargs"):
            self._signature.check(fields)
            self._checked_form = form
        return self._load_fields(**fields)


Loader = TaskLoader | CallLoader


class BuiltInTask(Task[..., Any]):
    """Describes the calls of an executor to the dispatcher. Its own function is never called."""

    def __init__(self, name: str, load_fields: Callable[..., LoadedCall], is_pickled: bool, **options: Any) -> None:
        super().__init__(lambda *_: None, name=name, **options)
        self.loader = CallLoader(without_suffix(name), load_fields, is_pickled)


@lru_cache
def loader_of(task: Task[..., Any]) -> Loader:
    return task.loader if isinstance(task, BuiltInTask) else TaskLoader(task)


def make_named_loader(find: Callable[[str], Callable[..., Any]]) -> Callable[..., LoadedCall]:
    """Return the function that loads calls by name. `find` looks up the name of a function."""

    def load_named(
        function: str, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None, final: bool = False,
        block: bool = False,
    ) -> LoadedCall:  # fmt: skip
        """Load a call of the function "module:name". Raises InvalidArgument if the pool's code or state differs.

        With `block`, the last item of `args` has the packed arguments of each call. The other items and `kwargs` are
        shared by all calls, as with `functools.partial`.
        """
        module = function.partition(":")[0]
        support = shipped_programs.load_support()
        support.start_comparing(module)
        # `package` names the package whose version may differ between pools. It is "" for a bundle, which brings its
        # code along.
        package = module.partition(".")[0] if support.bundle is None else ""
        try:
            callee = find(function)
        except InvalidArgument as error:
            if package:
                mark_refusal(error, FUNCTION, [package])  # A pool with another version may have the function.
            raise
        if (difference := support.find_difference(package)) is not None:
            raise difference

        running = running_call()
        encoder = encoder_of_calls(False)  # Results of calls by name are not pickled.
        kwargs = kwargs or {}
        # A result that may be reused must come from the same code as the submitter has.
        if running is not None and REUSE in running.headers:
            support.mark_other_code(callee)

        if not block:
            args, kwargs = _with_parents(args, kwargs, may_unpickle=False)
            return LoadedCall(callee, args, kwargs, encoder, finals=(final,), named_package=package)

        # A block is a call of `run_block`, which gets the items, no shared function, and this way to load an item.
        packed_partial = values.pack([args[:-1], kwargs])

        def load(item: bytes) -> Call:  # Each call gets a copy of a partial's arguments.
            partial_args, partial_kwargs = values.unpack(packed_partial)
            return callee, [*partial_args, *read_with_members(values.unpack, item)], partial_kwargs

        return LoadedCall(run_block, (args[-1], None, load, encoder), {}, encoder, finals=(final,))

    return load_named


def load_pickled(call: bytes, final: bool = False, pickled_results: bool = False) -> LoadedCall:
    appendix = read_appendix(call)
    # Loading bytecode from another Python version could crash this process.
    if appendix.get("python") not in (None, PYTHON):
        raise FinalError from make_python_mismatch_error(appendix["python"], [PYTHON])
    if appendix.get("call"):  # Executors up to 0.10.0 appended the body of CALL while they knew no pool.
        return load_bundled(**appendix["call"], final=final, pickled_results=pickled_results)

    support = shipped_programs.load_support()
    return _unpickle(support, partial(support.unpickle, call), final, pickled_results)


def load_bundled(
    function: Any, arguments: Any, namespace: str, final: bool = False, pickled_results: bool = False,
    state: bool = False, block: bool = False,
) -> LoadedCall:  # fmt: skip
    """Load a pickled call. `state` has no effect, but jobs from programs up to 0.10.0 have this field."""
    support = shipped_programs.load_support()
    load = partial(_unpickle_block, support.load_call, pickled_results) if block else support.load_call
    return _unpickle(support, partial(load, function, arguments, namespace), final, pickled_results)


def _unpickle(
    support: ProgramSupport, load: Callable[[], tuple[Any, Any, Any]], final: bool, pickled_results: bool
) -> LoadedCall:
    """Build a call from the (function, args, kwargs) that `load` unpickles, with the results of parents filled in.

    Raises FinalError for a failure that a retry cannot fix, and InvalidArgument if the pool's state differs from the
    program's.
    """
    support.start_comparing()
    try:
        function, args, kwargs = load()
        hooks = kwargs.pop(HOOKS_ARGUMENT, None)
        validating_task = kwargs.pop(TASK_ARGUMENT, None)
        args, kwargs = _with_parents(args, kwargs)
        if validating_task is not None:
            validate_call(validating_task, function, args, kwargs)
    except InitializerFailed as error:
        raise FinalError from error
    except Exception as error:
        if final and support.bundle is not None and not isinstance(error, PenstockError):
            raise FinalError from error  # a retry is pointless: every pool would load the same code
        raise

    if (difference := support.find_difference()) is not None:
        raise difference

    call = LoadedCall(function, args, kwargs, encoder_of_calls(pickled_results), finals=(final,), hooks=hooks)
    # The header AS_TASK marks a function that belongs to a task. Its value says whether that is a batch task.
    if (running := running_call()) is not None and AS_TASK in running.headers:
        call.is_task = True
        if running.headers[AS_TASK] and not args:  # This is one job of a batch task, and not a direct call.
            # A batch task takes a list with the arguments of each job, so pass a list of one.
            call.args = ([kwargs],)
            call.kwargs = {}
            call.is_one = True
    return call


def _unpickle_block(
    load_call: Callable[..., tuple[Any, Any, Any]], pickled_results: bool, function: Any, arguments: Any, namespace: str
) -> tuple[Any, Any, Any]:
    """Load a block of pickled calls, and return the (function, args, kwargs) of the call that runs the block."""
    # The block was pickled as a call of the function whose only argument is the list of items.
    unpickled_function, (items,), _ = load_call(function, arguments, namespace)
    # The calls can share one unpickled function if they cannot change it. Otherwise each call unpickles its own.
    shared_function = unpickled_function if _is_unchanging(unpickled_function) else None

    def load(item: Any) -> Call:
        # An item is a pickle of (args, kwargs), a plain tuple of args, or already in the form [pickle, buffers, parts]
        # that `load_call` takes.
        if shared_function is not None and type(item) is bytes:
            return shared_function, *pickle.loads(item)
        data = pickle.dumps((item, {})) if type(item) is tuple else item
        return load_call(function, [data, [], []] if type(data) is bytes else data, namespace)

    return run_block, (items, shared_function, load, encoder_of_calls(pickled_results)), {}


def _is_unchanging(function: Any) -> bool:
    """Return whether a call cannot change an unpickled function, so that the next call need not unpickle it again."""
    if type(function) is partial:
        inner = function.func
        bound_values = [*function.args, *function.keywords.values()]
        return _IMMUTABLE.issuperset(map(type, bound_values)) and _is_unchanging(inner)
    if type(function) is FunctionType:
        bound_values = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        return not function.__closure__ and _IMMUTABLE.issuperset(map(type, bound_values))
    # Classes are accepted, and so are built-in functions, whose `__self__` is their module.
    return isinstance(function, type) or isinstance(getattr(function, "__self__", None), ModuleType)


def _with_parents(args: Any, kwargs: Any, may_unpickle: bool = True) -> tuple[Any, Any]:
    """Return the arguments of the running call, with the results of its parents in place of their references."""
    if (running := running_call()) is None or FROM_PARENTS not in running.headers:
        return args, kwargs
    from .parent_values import fill_function_arguments  # Imported late to keep startup fast.

    return read_with_members(fill_function_arguments, args, kwargs, running.headers, may_unpickle)
