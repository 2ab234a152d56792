"""Stores large arrays in shared files, so that each array is written once rather than sent with every batch.

joblib does the same for its own processes. Here, the directory must be shared by all hosts that run pools.
"""

import shutil
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from io import BytesIO
from pathlib import Path
from typing import Any

import numpy as np

from ...capture.objects import bytecode, reducers

SHARED_BYTES = 1 << 20  # joblib's default for `max_nbytes`


def run(call: bytes) -> Any:
    """Unpickle and run a call in a pool. Its large arrays are memory-mapped and read-only."""
    return bytecode.loads(call)()


def count_shared_arrays(batch: Any) -> Counter[int]:
    """Return the ids of the large arrays and tables that several calls of a batch share, with the number of calls."""
    arguments = [
        argument for _, args, kwargs in getattr(batch, "items", ()) for argument in _by_id(args, kwargs).values()
    ]
    counts = Counter(map(id, arguments))
    objects = {id(argument): argument for argument in arguments}
    return Counter({key: count for key, count in counts.items() if count > 1 and _is_large(objects[key])})


def _by_id(args: Any, kwargs: Any) -> dict[int, Any]:
    return {id(argument): argument for argument in (*args, *kwargs.values())}


def _is_large(value: Any) -> bool:
    if isinstance(value, np.ndarray):  # Calls are meant to share a memory map.
        return value.nbytes >= SHARED_BYTES and not isinstance(value, np.memmap)
    return hasattr(value, "__array__") and sys.getsizeof(value) >= SHARED_BYTES


def run_isolated(batch: Any) -> Any:
    """Run a batch in a pool, so that no call sees what an earlier call has written to a large argument.

    joblib's own workers get such an array read-only. Here, each call gets a copy of a shared large argument, except for
    the last call that uses it.
    """
    remaining_uses = count_shared_arrays(batch)  # How many calls have yet to use each such argument, by `id`.

    def call(function: Any, /, *args: Any, **kwargs: Any) -> Any:
        arguments = _by_id(args, kwargs)
        remaining_uses.subtract(arguments.keys() & remaining_uses.keys())
        copies = {key: deepcopy(argument) if remaining_uses[key] else argument for key, argument in arguments.items()}
        return function(
            *[copies[id(argument)] for argument in args],
            **{name: copies[id(argument)] for name, argument in kwargs.items()},
        )

    # Each item is (function, args, kwargs). Route all of them through `call`.
    batch.items = [(call, (function, *args), kwargs) for function, args, kwargs in batch.items]
    return batch()


class ArrayFolder:
    """A temporary directory in `parent` for arrays of at least `least_bytes` bytes. Thread-safe."""

    def __init__(self, parent: str, least_bytes: int) -> None:
        self.least_bytes = least_bytes
        self._path = Path(tempfile.mkdtemp(prefix="penstock-arrays-", dir=parent))
        # Keyed by `id(array)`. Keeping a reference to the array prevents its id from being reused.
        self._files: dict[int, tuple[Any, str]] = {}
        self._lock = threading.Lock()

    def pack(self, call: Callable[[], Any]) -> bytes:
        """Pickle a call for `run`, replacing large arrays with references to files."""
        buffer = BytesIO()
        _Pickler(buffer, self).dump(call)
        return buffer.getvalue()

    def file_of(self, array: Any) -> str:
        with self._lock:
            if id(array) not in self._files:
                file = str(self._path / f"{len(self._files)}.npy")
                np.save(file, array, allow_pickle=False)
                self._files[id(array)] = array, file
            return self._files[id(array)][1]

    def remove(self) -> None:
        """Delete the directory. Running jobs can still use the arrays that they have already opened."""
        shutil.rmtree(self._path, ignore_errors=True)


class _Pickler(reducers.Pickler):
    def __init__(self, buffer: BytesIO, folder: ArrayFolder) -> None:
        super().__init__(buffer)
        self._folder = folder

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is np.ndarray and obj.nbytes >= self._folder.least_bytes and not obj.dtype.hasobject:
            return np.load, (self._folder.file_of(obj), "r")
        return super().reducer_override(obj)
