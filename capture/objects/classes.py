"""Completes the pickles of classes that travel by value. cloudpickle loses slots, aliases and the order of attributes.

A nested class keeps its short name, because `pickle` and stored checkpoints find it by that name in a worker.
"""

from enum import Enum
from types import FunctionType
from typing import Any, Final

from ..code.constants import ATOMS


def complete_class(cls: type, body: dict[str, Any], attributes: dict[str, Any]) -> None:
    """Change the two dictionaries of a class's pickle. The class is created from `body`, and then gets `attributes`."""
    class_dict = vars(cls)
    # An enum is created with all its members, including the aliases.
    if issubclass(cls, Enum):
        body.clear()
        for name, member in cls.__members__.items():
            body[name] = member.value
            attributes.pop(name, None)
        return

    # Put the attributes into the order that they have in the class, by moving each one to the end.
    for name, value in class_dict.items():
        if name in attributes:
            attributes[name] = attributes.pop(name)
        elif type(value) in ATOMS and not name.startswith("_"):  # cloudpickle leaves out a value that a base has too.
            attributes[name] = value

    if "__slots__" in class_dict and not issubclass(cls, tuple):  # `NamedTuple` refuses this name.
        body["__slots__"] = class_dict["__slots__"]
        # cloudpickle has lost the slots, so restore them. A `__dictoffset__` of 0 means that objects have no
        # dictionary.
        if class_dict["__slots__"] and not cls.__dictoffset__ and not hasattr(cls, "__setstate__"):
            attributes["__setstate__"] = _FILL_SLOTS


def _fill_slots(self: Any, state: Any) -> None:
    """Restore an object with slots, even from a pickle that also has its attributes as a dictionary.

    Up to 0.8.0, the objects in a worker had such a dictionary. Checkpoints and the user's own files keep that form.
    """
    # Leave the work to another `__setstate__` if the object's class has one.
    for base in type(self).__mro__:  # A subclass may inherit a method of its own from another base.
        other_setstate = vars(base).get("__setstate__")
        if other_setstate is not None and getattr(other_setstate, "__name__", "") != "_fill_slots":
            other_setstate(self, state)
            return

    # The state is either the object's dictionary, or a pair of that dictionary and the values of the slots.
    attributes, slots = state if type(state) is tuple else (state, None)
    if hasattr(self, "__dict__"):
        vars(self).update(attributes or {})
    for name, value in (slots or {}).items():
        setattr(self, name, value)


# This copy cannot be imported, so it travels by value with its class.
_FILL_SLOTS: Final = FunctionType(_fill_slots.__code__, {"__builtins__": __builtins__})
