"""Turns an executor's calls into jobs.

| call | task | body |
|---|---|---|
| by name | `FUNCTION` | the function's name and plain arguments |
| pickled | `CALL` | the pickles from `capture/objects/pickling.py` |
| pickled, with bytecode | `VERSIONED_CALL` | the same, but only pools with this version of Python take the job |
| pickled, without a bundle | `PICKLED` | one pickle of the whole call |

These terms are used below:

- The "bundle" is the program's modules, which are stored in the broker so that the pools run the same code.
- The "state" is the globals of these modules that a call can reach. The "roots" are the functions, classes and modules
  in a call, from which the state is reached. "Findings" are what pickling has learned about a call, such as its roots.
- A "stored value" is a large value that is stored once, and that calls refer to by its hash.
- A "search" of the state finds its changes. It is too slow to be made for each call.
- A "block" is one job that runs several calls.
- An "offer" is a pool's announcement of the tasks that it runs.
- A "study" is a directory in which an executor keeps results for later runs of the program.
"""

import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import chain
from operator import is_
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..capture.code.bundle import digest_of
from ..capture.code.constants import constants_of
from ..capture.code.script import script_texts
from ..capture.code.surroundings import warn_of_unsent_variables
from ..capture.state.evaluators import EvaluatorSearch
from ..capture.state.ranks import check_mpi_call
from ..capture.state.sending import StateSender
from ..capture.state.unrepeated import check_configuration
from ..client.code.function_jobs import function_job, make_pickling_error
from ..client.code.program import BundleSettings, Program, may_take_code
from ..client.connection.connection import Connection
from ..client.connection.operations import list_pool_offers
from ..client.connection.steps import Deadline, within
from ..client.jobs.functions import HOOKS_ARGUMENT, TASK_ARGUMENT, VERSIONED_CALL, make_python_mismatch_error
from ..client.jobs.inputs import CLASSES, Inputs
from ..client.jobs.spec import JobSpec, PackedJob
from ..client.types.calls import SCALARS
from ..common.errors import InvalidArgument, PenstockError
from ..common.warnings import warn_once
from ..protocol import values
from ..protocol.headers import AS_TASK, CALL, CALLED, STATE, TARGET, without_suffix
from ..protocol.pythons import python_of_task
from ..protocol.reuse import DISCARD, SAVED_VALUES
from ..sources.modules import Sources
from .client_access import TaskAccess
from .descriptions import Describer, describe
from .shared_values import SharedValues

if TYPE_CHECKING:
    from ..capture.objects.pickling import Findings, Pickled

# the seconds between requests for the list of pools, until a pool can run this Python's pickles
POOL_QUERY_INTERVAL_S: Final = 2.0
HEADER_REUSE_S: Final = 0.02  # how long the calls of one `map` share a header
# The broker keeps this many bytes of arguments for a call that is done, unless its whole body is much larger.
KEPT_BYTES = 230
KEPT_BODY_BYTES = 12 << 10
NO_HEADER: Final[Mapping[str, str]] = {}
# The job for a call, and a function to call with its future once the call has finished.
JobAndCallback = tuple[PackedJob, Callable[[Any], object] | None]


class CallOptions(NamedTuple):
    """The settings for how an executor sends its calls.

    `wishes` is None if the executor does not send the program's code.
    """

    wishes: BundleSettings | None
    is_pickled: bool
    pickled_results: bool
    initializer: Callable[[], object] | None = None
    is_local: bool = False
    is_study: bool = False
    # Executors with the same `namespace` share the globals of `__main__` in a worker process. With "", the executor
    # gets globals of its own.
    namespace: str = ""
    writes_mapped: bool = False
    setup: str = ""  # the digest of the commands that prepare the nodes of a cluster
    recipient: str = "the executor"  # what the user passes `initializer` to, for messages


class Prepared(NamedTuple):
    """A function that was pickled once for many calls."""

    pickled: Pickled
    packed: list[Any]  # the pickle as it appears in a job's body
    findings: Findings
    used: list[str]  # the hashes of its stored values


@cache
def _import_pickling() -> ModuleType:
    from ..capture.objects import pickling  # imported here because cloudpickle is slow to import

    return pickling


def count_supplied(spec: JobSpec) -> int:
    """Return how many leading arguments the pool supplies: an MPI task gets its communicator."""
    return AS_TASK in spec.headers and spec.uses_mpi


class CallMaker:
    """Makes the jobs for the calls of one executor. Thread-safe."""

    def __init__(self, connection: Connection, queue: str, options: CallOptions, may_wait: Callable[[], bool]) -> None:
        """Prepare to make jobs for `queue`.

        `may_wait` returns whether earlier calls will finish while the calling thread waits for disk space.
        """
        self._connection = connection
        self._queue = queue
        self.options = options
        self._wishes = options.wishes or BundleSettings()  # what goes into the bundle, and how pools run it
        self.program = Program(connection, queue, self._wishes)
        self._namespace = options.namespace or os.urandom(6).hex()
        self._values = SharedValues(connection, self.program.code_store, may_wait)
        self._state_values: dict[str, list[str]] = {}  # for each stored part of the state, the parts that it names
        # The cache of `_add_value_list`: its two arguments and its result.
        self._values_header_cache: tuple[object, list[str], Mapping[str, str]] = None, [], NO_HEADER
        self._lock = threading.RLock()

        # A pickled call has its classes in its pickles, so the quicker plain form is enough for it.
        self.pack_body = values.pack_plain if options.is_pickled else values.pack

        # what the offers say about the pools
        self._may_take_code = True  # whether a pool may run code that is sent with jobs
        self._are_pools_here = options.is_local  # whether all known pools run on this host
        self._has_matching_pool = options.is_local  # whether a pool can run the bytecode of this Python
        self._next_pool_query_s = 0.0
        self._next_variable_check_s = 0.0

        self.latest_roots: Mapping[object, Any] = {}  # the functions and classes that the latest call has sent
        self._copies_generator = False  # whether the latest call has sent a copy of a random generator
        # The roots of the latest MPI call, and the number of notebook cells before it.
        self._last_mpi_check: object = None
        self.state = StateSender(self._store_state_part, self._wishes.sends_state, self._wishes.inherited)
        # The identities of the roots that have passed `_check_configuration` since this search of the state.
        self._checked_roots: set[object] = set()
        self._checked_search = -1
        self._evaluators = EvaluatorSearch()  # finds out whether a function may evaluate type annotations

        # The findings of the latest call, the time until which its header may be used again, and that header.
        self._map_header_cache: tuple[object, float, Mapping[str, str]] = None, 0.0, NO_HEADER
        # Variables and files may change between any two calls.
        self._header_reuse_s = 0.0 if self._wishes.env or self._wishes.files else HEADER_REUSE_S
        # The cache of `_add_state`: its argument, the digest of the state, and its result.
        self._state_header_cache: tuple[object, str, Mapping[str, str]] = None, "", NO_HEADER
        # The findings of the initializer, or None until it has been pickled.
        self._initializer_findings: Findings | None = None
        # The cache of `_get_cached_pickle`: the size of `sys.modules`, the objects that the function depends on, and
        # its pickle.
        self._function_cache: tuple[int, list[object], Prepared | None] = 0, [], None
        # The spec, task and headers of the latest call, and a job with these, so that they are packed only once.
        self._template_cache: tuple[object, str, object, PackedJob | None] = None, "", None, None
        # Nobody can look at the jobs of a temporary broker.
        is_temporary = options.is_local and not options.is_study
        self._describer = None if is_temporary else Describer()
        # The cache of `with_name`: the given headers, the description of the function, and the result.
        self._name_header_cache: tuple[object, bytes, Any] = None, b"", None

    def make(
        self, spec: JobSpec, function: Any, prepared: Prepared | None, args: Sequence[Any], kwargs: Mapping[str, Any],
        inputs: Inputs | None = None,
    ) -> JobAndCallback:  # fmt: skip
        """Return the job for a call, and a callback that releases its stored values, or None if it has none.

        `inputs` names the jobs whose results the call takes as arguments. Raises InvalidArgument if the call cannot be
        sent.
        """
        used_values: list[str] = []
        user_kwargs = kwargs
        # If the results of other jobs are arguments, name these jobs in the spec. A pickled call also carries their
        # `classes`.
        if inputs is not None:
            spec = spec.with_inputs([inputs])
            if self.options.is_pickled and (classes := inputs.classes):
                kwargs = {**kwargs, CLASSES: [*classes]}
            if spec.source is not None and spec.source.validate is not None:
                kwargs = {**kwargs, TASK_ARGUMENT: spec.source}
        if spec.source is not None and (hooks := TaskAccess(spec).select_hooks()) is not None:
            kwargs = {**kwargs, HOOKS_ARGUMENT: hooks}

        body, template = self.body_of(spec, function, prepared, args, kwargs, used_values)
        packed = self.pack_body(body)
        header = template.header

        # Describe the call in a header, for people who look at the job. The broker keeps small arguments, so if these
        # are plain scalars, the header only has to name the function.
        if self._describer is not None:
            # A pickled call has its pickle first in "arguments". A body with "call" is one pickle of the whole call,
            # and never counts as small.
            arguments = body["arguments"][0] if "arguments" in body else packed
            is_small = len(arguments) <= KEPT_BYTES and "call" not in body
            is_kept = is_small and not used_values and len(packed) <= KEPT_BODY_BYTES
            if is_kept and SCALARS.issuperset(map(type, (*args, *kwargs.values()) if kwargs else args)):
                header = self.with_name(header, spec, function, prepared)
            else:
                header = {**(header or {}), CALLED: describe(function, args, user_kwargs, count_supplied(spec))}
        on_done = (lambda future: self.release(used_values)) if used_values else None
        return PackedJob(packed, header, template.args), on_done

    def with_name(self, header: Any, spec: JobSpec, function: Any, prepared: Prepared | None) -> Any:
        """Add the description of a function to the headers of calls whose bodies show their arguments."""
        if self._describer is None:
            return header
        description = self._describer.describe_function(
            function, prepared and prepared.used, self.options.is_pickled, count_supplied(spec)
        )
        # Reuse the previous result if it was made from the same headers and description.
        cached_header, cached_description, result = self._name_header_cache
        if cached_header is not header or cached_description != description:
            result = {**header, CALLED: description}
            self._name_header_cache = header, description, result
        return result

    def body_of(
        self, spec: JobSpec, function: Any, prepared: Prepared | None, args: Sequence[Any], kwargs: Mapping[str, Any],
        used_values: list[str],
    ) -> tuple[dict[str, Any], PackedJob]:  # fmt: skip
        """Return a call's body, and a job that lacks only this body. `used_values` gets the call's stored values."""
        options = self.options
        may_send_code = options.wishes is not None
        is_by_name = not options.is_pickled
        is_final = "max_failures" not in spec.options  # Without this option, a call that raises is not retried.

        with self._lock:
            try:
                if may_send_code:
                    self._refresh()

                # Pickle the call together with the program's code if possible. Otherwise send its name or one pickle.
                if may_send_code and options.is_pickled:
                    task, body, header = self._pickle_call(function, args, kwargs, prepared, is_final, used_values)
                else:
                    task, body = function_job(
                        function, args, kwargs, options.is_pickled, is_final, options.pickled_results
                    )

                    header = NO_HEADER
                    if is_by_name and may_send_code:
                        module_name = body["function"].partition(":")[0]
                        header = self._make_header([module_name], has_code=False)
                    # The job runs with the bundle, so it also needs the state that the function, or a partial's
                    # function, can reach.
                    if header:
                        wrapped = getattr(function, "func", function)
                        roots: dict[object, Any] = {id(wrapped): wrapped}
                        self.state.update(roots)
                        if self._checked_search != self.state.search_count or not roots.keys() <= self._checked_roots:
                            self._check_configuration(roots)

                # Check a call that may run on several MPI ranks, with the roots of both its arguments and its function.
                if spec.uses_mpi and spec.options.get("ranks") != 1:
                    function_roots = prepared.findings.roots if prepared else {}
                    self._check_ranks(spec, {**self.latest_roots, **function_roots})
            except BaseException:
                self.release(used_values)
                raise

            # Let the header refer to the state and to the stored values.
            if self.state.digest and header:
                header = self._add_state(header)
            if used_values:
                header = self._add_value_list(header, used_values)
            if spec.headers.get(AS_TASK) and spec.uses_mpi:  # Only calls with equal targets share a batch.
                header = {**header, TARGET: digest_of(values.pack([body["function"], self.state.digest]))}

            cached_spec, cached_task, cached_header, template = self._template_cache
            if template is None or cached_spec is not spec or cached_task != task or cached_header is not header:
                template = self._make_template(spec, task, header)
                self._template_cache = spec, task, header, template
        return body, template

    def _make_template(self, spec: JobSpec, task: str, header: Mapping[str, str]) -> PackedJob:
        """Return a job that lacks only its body."""
        template = spec.with_headers(header)._replace(task=task).pack(b"")
        if self.options.is_study:
            template.args[SAVED_VALUES] = DISCARD
        return template

    def check_reused(self, spec: JobSpec, function: Any) -> None:
        """Give the warnings about an MPI function whose calls are not sent, because their results are reused."""
        if spec.uses_mpi and spec.options.get("ranks") != 1 and self.options.is_pickled:
            with self._lock:
                findings = self._new_findings()
                self._dump_function(function, findings)
                self._copies_generator = findings.copies_generator
                self._check_ranks(spec, findings.roots)

    def _check_configuration(self, roots: Mapping[object, Any]) -> None:
        """Raise InvalidArgument or warn if the workers would lack a setting that the script has given a library.

        Roots that pass are checked again only after the next search of the state.
        """
        options = self.options
        initializer_roots = self._initializer_findings.roots if self._initializer_findings else {}
        check_configuration(
            [*roots.values(), *initializer_roots.values()],
            self._wishes.sends_state,
            may_refuse=options.initializer is None,  # With one, the user has said how workers are configured.
            recipient=options.recipient,
            is_by_name=not options.is_pickled,
        )

        if self._checked_search != self.state.search_count:
            self._checked_search = self.state.search_count
            self._checked_roots = set()
        self._checked_roots.update(roots)

    def _check_ranks(self, spec: JobSpec, roots: Mapping[object, Any]) -> None:
        """Raise InvalidArgument or warn if an MPI call would behave differently on its ranks than under `mpiexec`.

        This also adds what the ranks need to know to the state.
        """
        # Repeat the check only if the call has other roots than the last one, or if the notebook has a new cell.
        signature = roots.keys(), len(script_texts())
        if signature != self._last_mpi_check:
            are_draws_watched = self._wishes.sends_state and not spec.headers.get(AS_TASK)
            check_mpi_call(roots.values(), are_draws_watched)
            self._last_mpi_check = signature
        if self._copies_generator:
            warn_once(
                "all ranks get copies of one random generator in this MPI call, and draw the same numbers from it: "
                "if they need their own, seed them inside the function"
            )
        if self.state.digest:
            self.state.expect_ranks()

    def _add_value_list(self, header: Mapping[str, str], used_values: list[str]) -> Mapping[str, str]:
        """Return `header` with the hashes of a call's stored values. The latest result is cached."""
        cached_header, cached_values, result = self._values_header_cache
        if cached_header is not header or cached_values != used_values:
            result = self.program.add_value_ids(header, used_values)
            self._values_header_cache = header, [*used_values], result
        return result

    def _add_state(self, header: Mapping[str, str]) -> Mapping[str, str]:
        """Return `header` with the path of the current state, and with the stored values that make up that state.

        The result is cached until the header or the state changes.
        """
        cached_header, cached_digest, result = self._state_header_cache
        if cached_header is not header or cached_digest != self.state.digest:
            state_path = os.path.join(self._wishes.secrets, self.state.digest)
            parts = self._state_values.get(self.state.digest, [])
            result = self.program.add_value_ids({**header, STATE: state_path}, parts)
            self._state_header_cache = header, self.state.digest, result
        return result

    def _store_state_part(self, data: Any) -> str:
        """Store a part of the state, and return its hash.

        A part is the pickle of some of the program's values, and may refer to earlier parts by their hashes. A private
        pool reads all parts from the directory `secrets`. Otherwise the broker keeps a part only while a job lists it,
        so `_state_values` gets the hashes that a job needs for this part: its own, and those that it refers to.
        """
        digest = self._connection.run(self.program.store_state(data))
        if not self._wishes.secrets:
            nested_parts = [
                parts for name, parts in self._state_values.items() if type(data) is bytes and name.encode() in data
            ]
            self._state_values[digest] = [digest, *chain.from_iterable(nested_parts)]
        return digest

    def prepare(self, function: Callable[..., Any]) -> Prepared | None:
        """Pickle a function once for all calls of a `map`. Return None if each call has to pickle the function itself.

        After the last call, pass the result's `used` to `release`.
        """
        with self._lock:
            if self.options.wishes is None or not self.options.is_pickled:
                return None

            self._refresh()
            findings = self._new_findings()
            used_values = list[str]()
            pickled = self._dump_function(function, findings)
            self._make_header(findings.modules, findings.has_code)  # This stores the bundle.

            # Send the state that the function and the initializer can reach once, for all calls of the `map`.
            initializer_roots = self._initializer_findings.roots if self._initializer_findings else {}
            self.state.update(findings.roots | initializer_roots, is_forced=True)
            self._check_configuration(findings.roots)
            return Prepared(pickled, self._values.pack(pickled, used_values, at_once=True), findings, used_values)

    def sources(self, names: Collection[str]) -> Sources:
        """Return the modules of the bundle that pickled calls run with, after adding the modules in `names`."""
        with self._lock:
            self._refresh()
            return self.program.refresh_bundle(names).modules

    def state_parts(self, function: Any, hooks: Sequence[Any], mark: object) -> tuple[dict[str, bytes], frozenset[str]]:
        """Return the result of `StateSender.parts_of` for a function, its hooks and the initializer.

        These are the digests of the state that they can reach, which become parts of a call's id, and the names that
        their caches depend on. `mark` is the fingerprint of their code.
        """
        with self._lock:
            if self.options.wishes is None:
                return {}, frozenset()
            parts = self.state.parts_of([function, *hooks, *filter(None, [self.options.initializer])], mark)
            # A stored result must not answer a call that would be refused.
            if self._checked_search != self.state.search_count or mark not in self._checked_roots:
                self._check_configuration({mark: function})
            return parts

    def renew_workers(self) -> None:
        """Make later calls run in new worker processes."""
        with self._lock:
            self.program.renew()
            self._map_header_cache = None, 0.0, NO_HEADER

    def sends_code(self) -> bool:
        """Return whether pickled calls run this program's modules, rather than the pool's own files."""
        return self.options.wishes is not None

    def takes_blocks(self) -> bool:
        """Return whether this executor's calls can be sent in blocks. Pickled calls need the bundle for that."""
        return not self.options.is_pickled or self.sends_code()

    def release(self, used_values: Sequence[str]) -> None:
        """Record that a call has finished using the stored values with these hashes.

        Any thread may call this method.
        """
        self._values.release(used_values)

    def close(self) -> None:
        """Release the bundles and large values of this executor. If the broker is unreachable, it does so later."""
        with self._lock, suppress(PenstockError):
            self.program.code_store.close()

    def find_version_mismatch(self) -> InvalidArgument | None:
        """Return an error if all of the queue's pools that run pickled calls have another Python version.

        Otherwise return None.
        """
        offers = self._connection.run(list_pool_offers(self._queue))
        tasks = {without_suffix(task) for offer in offers for queue, task in offer.runs if queue == self._queue}
        other_versions = sorted(filter(None, map(python_of_task, tasks)))
        if other_versions and VERSIONED_CALL not in tasks:
            return make_python_mismatch_error(None, other_versions)
        return None

    def _refresh(self) -> None:
        """Bring up to date what a new call depends on. The caller holds the lock.

        This claims the stored values again after a new session, warns of environment variables that are not sent, asks
        what the pools offer, and pickles the initializer once.
        """
        now_s = time.monotonic()
        if not self.program.code_store.is_claimed:
            self._claim_again()

        if now_s >= self._next_variable_check_s and not self.options.is_local:
            self._next_variable_check_s = now_s + POOL_QUERY_INTERVAL_S / 10
            warn_of_unsent_variables(self._wishes.env)

        # Ask at intervals what the pools offer, until one of them can run the bytecode of this Python version.
        if not self._has_matching_pool and now_s >= self._next_pool_query_s:
            self._read_offers()

        if self.options.initializer is not None and self._initializer_findings is None:
            self._pickle_initializer()

    def _read_offers(self) -> None:
        """Ask the broker what the pools offer, and record what that means for the calls."""
        with suppress(PenstockError):  # Calls can be submitted even while the broker is down.
            offers = self._connection.run(within(Deadline(POOL_QUERY_INTERVAL_S), list_pool_offers(self._queue)))
            self._has_matching_pool = any((self._queue, VERSIONED_CALL) in offer.runs for offer in offers)
            self._may_take_code = may_take_code(offers, self._queue)
            self._are_pools_here = {offer.info.host for offer in offers} == {socket.gethostname()}
        self._next_pool_query_s = time.monotonic() + POOL_QUERY_INTERVAL_S

    def _pickle_initializer(self) -> None:
        """Pickle the initializer, and make it a part of the program's bundle."""
        findings = self._new_findings()
        pickled = self._dump_function(self.options.initializer, findings)
        used_values: list[str] = []
        packed = self._values.pack(pickled, used_values, at_once=True, is_code=True)
        self.program.initializer = values.pack(packed)
        self.program.initial_values = used_values
        self._initializer_findings = findings

    def _claim_again(self) -> None:
        """Claim the stored values in a new session, and arrange to store again what the broker has lost."""
        lost = {*self._connection.run(self.program.code_store.claim_again())}
        self._map_header_cache = None, 0.0, NO_HEADER
        if not lost.isdisjoint(self.program.initial_values):
            self._initializer_findings = None
        if not lost.isdisjoint(self._state_values):
            self._state_values = {}
            self.state.store_again()

    def _new_findings(self) -> Findings:
        findings: Findings = _import_pickling().Findings(
            sends_mapped=not self._are_pools_here,
            writes_mapped=self.options.writes_mapped,
            sends_state=self._wishes.sends_state,
        )
        return findings

    def _dump_function(self, function: Any, findings: Findings) -> Pickled:
        """Pickle a function, and add what that finds to `findings`. Raises InvalidArgument if it cannot be pickled."""
        from ..capture.objects.pickling import dump_function

        if not callable(function):
            raise InvalidArgument(f"{function!r} is no function", "give a function, followed by its arguments")
        # The pickler can later ask this whether the function may evaluate type annotations.
        findings.evaluates_hints = self._evaluators.prepare(function, findings.roots)
        try:
            return dump_function(function, findings)
        except Exception as error:  # Pickling runs user code, which can raise anything.
            raise make_pickling_error(error) from error

    def _dump_arguments(self, args: Any, kwargs: Mapping[str, Any], findings: Findings) -> Pickled:
        """Pickle the arguments of a call, as `_dump_function` does for its function."""
        from ..capture.objects.pickling import dump_arguments

        try:
            return dump_arguments(args, kwargs, findings)
        except Exception as error:  # Pickling runs user code, which can raise anything.
            raise make_pickling_error(error) from error

    def _get_cached_pickle(self, function: Callable[..., Any]) -> Prepared | None:
        """Return the cached pickle of a function that depends only on immutable values, or None for other functions.

        The result is also None if the pickle is large.
        """
        constants = constants_of(function)
        if constants is None:
            return None
        # Pickle the function again if a module has been imported, or if one of its constants is another object now.
        module_count, cached_constants, prepared = self._function_cache
        if (
            module_count != len(sys.modules)
            or len(cached_constants) != len(constants)
            or not all(map(is_, cached_constants, constants, strict=True))
        ):
            findings = self._new_findings()
            pickled = self._dump_function(function, findings)
            prepared = None
            if not pickled.is_large:  # A small pickle needs no stored values.
                prepared = Prepared(pickled, self._values.pack(pickled, []), findings, used=[])
            self._function_cache = len(sys.modules), constants, prepared
        return prepared

    def _pickle_call(
        self,
        function: Any,
        args: Sequence[Any],
        kwargs: Any,
        prepared: Prepared | None,
        is_final: bool,
        used_values: list[str],
    ) -> tuple[str, dict[str, Any], Mapping[str, str]]:
        """Return the task, body and header of a pickled call. `used_values` gets the hashes of its stored values."""
        options = self.options
        is_map_call = prepared is not None
        # This gives None unless the arguments are a few numbers. It also imports cloudpickle for `_get_cached_pickle`.
        arguments = _import_pickling().dump_atoms(args, kwargs)
        prepared = prepared or self._get_cached_pickle(function)

        # Pickle whatever has not been pickled yet.
        if prepared is not None and arguments is not None and self._initializer_findings is None:
            pickled = prepared.pickled
            findings = prepared.findings  # Nothing new can be found.
            # For a `map`, `prepare` has already added the function's roots to the state.
            roots = {} if is_map_call else findings.roots
        else:
            pickled, arguments, findings = self._dump_missing(function, args, kwargs, prepared, arguments, is_map_call)
            roots = findings.roots

        # The calls of a `map` run the code from its start, so a moment without looking at the modules does no harm.
        cached_findings, expiry_s, header = self._map_header_cache
        if not is_map_call or cached_findings is not findings or time.monotonic() > expiry_s:
            expiry_s = time.monotonic() + self._header_reuse_s
            header = self._make_header(findings.modules, findings.has_code)
            self._map_header_cache = findings, expiry_s, header

        # Update the state, and keep the function's stored values for as long as this call needs them.
        self.latest_roots = findings.roots
        self._copies_generator = findings.copies_generator
        if roots or not is_map_call:
            self.state.update(roots)
            if self._checked_search != self.state.search_count or not roots.keys() <= self._checked_roots:
                self._check_configuration(roots | (prepared.findings.roots if prepared else {}))
        if prepared is not None and prepared.used:
            self._values.hold(prepared.used)
            used_values += prepared.used

        body = {
            "function": self._values.pack(pickled, used_values) if prepared is None else prepared.packed,
            "arguments": self._values.pack(arguments, used_values),
            "namespace": self._namespace,
            "final": is_final,
            "pickled_results": options.pickled_results,
        }
        task = VERSIONED_CALL if findings.has_code or self.state.has_code else CALL
        return task, body, header

    def _dump_missing(
        self, function: Any, args: Sequence[Any], kwargs: Any, prepared: Prepared | None, arguments: Pickled | None,
        is_map_call: bool,
    ) -> tuple[Pickled, Pickled, Findings]:  # fmt: skip
        """Pickle the function and the arguments unless they are given. Return both, and the findings of the call."""
        findings = self._new_findings()
        if prepared is None:
            pickled = self._dump_function(function, findings)
        else:
            pickled = prepared.pickled
            findings.evaluates_hints = prepared.findings.evaluates_hints
        arguments = arguments or self._dump_arguments(args, kwargs, findings)

        # The call also depends on what was found earlier, in the prepared function and in the initializer.
        for earlier in filter(None, (prepared and prepared.findings, self._initializer_findings)):
            findings.modules |= earlier.modules
            findings.has_code |= earlier.has_code
            findings.copies_generator |= earlier.copies_generator
            if not is_map_call:  # For a `map`, `prepare` has added these roots to the state.
                findings.roots |= earlier.roots
        return pickled, arguments, findings

    def _make_header(self, modules: Any, has_code: bool) -> Mapping[str, str]:
        """Return the header that refers to the program's bundle, after storing the bundle if that is necessary.

        `modules` are the modules that a call refers to, and `has_code` says whether it contains bytecode. Return
        NO_HEADER for a call by name if the program has no modules to send.
        """
        program = self.program
        options = self.options
        bundle = program.refresh_bundle(modules, has_code)
        if not (program.has_modules or options.is_pickled):
            return NO_HEADER

        # A call by name gets the source code only if some pool may run code that is sent with jobs.
        has_sources = options.is_pickled or self._may_take_code
        header = program.header(bundle, has_sources)
        if header is None:  # The bundle has not been stored yet.
            return self._connection.run(program.store(bundle, has_sources))
        return header
