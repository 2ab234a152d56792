"""Unpickles results, including the objects with slots that workers stored up to 0.8.0.

Those workers gave such an object a dictionary too, which the program's own class cannot take.
"""

import io
import pickle
from pickle import _Unpickler
from typing import Any

from ...capture.objects import bytecode


def load_result(source: Any) -> Any:
    """Unpickle a result from bytes or from a file.

    If the result sets the `__dict__` of an object that has only slots, it is loaded again without that dictionary. A
    file must be seekable for this second attempt.
    """
    is_file = hasattr(source, "read")
    start = source.tell() if is_file and source.seekable() else None
    try:
        return bytecode.Unpickler(source).load() if is_file else bytecode.loads(source)
    except AttributeError as error:
        if error.name != "__dict__":
            raise
        if is_file and start is None:
            error.add_note("An earlier version of Penstock may have stored this result. Submit it with reuse=False.")
            raise

    file = source if is_file else io.BytesIO(source)
    file.seek(start or 0)
    with bytecode.checking_nested_pickles():
        return _SlotFiller(file).load()


class _SlotFiller(_Unpickler):
    """Python's slower unpickler, which lets a subclass change how objects get their state."""

    def find_class(self, module: str, name: str) -> Any:
        return bytecode.guard_global(module, name, super().find_class(module, name))

    def _build(self: Any) -> None:
        """Set the state of an object, without the dictionary in that state if the object has only slots."""
        instance, state = self.stack[-2:]
        # The state of an object with slots is a pair of its dictionary and its slots.
        if type(state) is tuple and not hasattr(instance, "__dict__") and not hasattr(instance, "__setstate__"):
            self.stack[-1] = None, state[1]
        self.load_build()

    dispatch = _Unpickler.dispatch | {pickle.BUILD[0]: _build}
