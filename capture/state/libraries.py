"""Lists what the program has done to libraries: their settings, and the script's assignments and calls of setters.

`list_changes` is the entry point.

A *setter* is a function whose name suggests that it changes a setting. A *key* is the name of a module, followed by the
attributes that lead to a value. In a key, CALLED stands for the result of a cached function.
"""

import ast
import re
import sys
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from ..code.facts import SETTER
from ..code.keys import CALLED, MISSING, Key, value_at
from ..code.statements import arguments_of, list_assigned_keys, setter_calls
from ..objects.contents import Contents, is_own_module
from .reach import uses_of
from .settings import COVERED, NOT_REPEATED, SETTINGS, current_settings

SETTING = "setting"
VALUE = "value"
CALL = "call"
# A function with such a name is a setter only if its result is dropped, which bytecode does not readily show.
MAY_COMPUTE = re.compile(r"connect|add|remove|append|extend|update|set(diff|xor)1d|\w*seed\w*")


class Change(NamedTuple):
    """Something that a worker has to repeat once it has imported the module `key[0]`.

    `value` is the value of a setting or an attribute, or the arguments of a call, which are MISSING if unknown.
    """

    kind: str
    name: str  # a description for users, which never contains a value
    key: Key
    value: Any

    @property
    def package(self) -> str:
        return self.key[0].partition(".")[0]

    def counts_for(self, libraries: set[str]) -> bool:
        """Return whether the change can alter a result of code that uses these libraries."""
        if self.kind != SETTING:
            return self.package in libraries or is_own_module(self.key[0]) or self.package in sys.stdlib_module_names
        setting = SETTINGS[self.name]
        if not setting.affects_results:
            return False
        if setting.default is not None and self.value == setting.default:
            return False
        # A number of such a library in the arguments is enough for the setting to matter.
        return self.package in libraries or (setting.affects_numbers and setting.default is not None)


def list_changes() -> Iterator[Change]:
    """Yield the changes in the order in which a worker repeats them: setter calls, assignments, and settings.

    Calls that set a seed are left out. For a call of one of the user's own setters, the setters of libraries in its
    code are yielded instead.
    """
    for key, call in setter_calls():
        if _is_repeated(key) and "seed" not in key[-1]:
            # A call in a branch or a loop is not certain to have run, and its description has no line number.
            text = f"the call of {ast.unparse(call.node.func)}"
            if call.is_certain:
                text += f" in line {call.node.lineno}"
            yield Change(CALL, text, key, arguments_of(call) or MISSING)
        elif is_own_module(key[0]) and type(function := value_at(key)) is FunctionType:
            yield from find_library_setters(function)

    for key in list_assigned_keys():
        if _is_repeated(key) and (CALLED not in key or value_at(key) is not MISSING):
            yield Change(VALUE, format_target(key), key, value_at(key))

    for name, value in current_settings():
        yield Change(SETTING, name, (SETTINGS[name].module,), value)


def format_target(key: Key) -> str:
    """Return the name that the user would write for a key, such as `config().level`."""
    return ".".join(key).replace(".()", "()").replace(".[", "[").removeprefix("__main__.")


def find_library_setters(function: FunctionType) -> Iterator[Change]:
    """Yield a change for each setter of a library that one of the user's own setters calls, with unknown arguments."""
    # Look for expressions such as `module.attribute.setter` in the function's code.
    for global_name, *attributes in sorted(uses_of(function.__code__).dotted):
        module = function.__globals__.get(global_name)
        if type(module) is not ModuleType or not attributes or not SETTER.fullmatch(attributes[-1]):
            continue

        # Skip the user's own modules, what the settings already cover, and names that may belong to a computation.
        key = (module.__name__, *attributes)
        if not is_own_module(key[0]) and not is_covered(key) and not MAY_COMPUTE.fullmatch(key[-1]):
            yield Change(CALL, f"the call of {global_name}.{'.'.join(attributes)} in {function.__name__}", key, MISSING)


def _is_repeated(key: Key) -> bool:
    """Return whether a worker has to repeat a statement about this key, because nothing else covers it."""
    if key[0] == "__main__":
        return False
    if CALLED in key:
        return True
    if not is_own_module(key[0]):
        return not is_covered(key)

    # The globals of the user's modules are copied. Only a part of one that cannot be copied needs the statement.
    if len(key) <= 2:
        return False
    owner = value_at(key[:2])
    return id(owner) in Contents(key[:2], owner, {}, is_rough=True).process_objects


def is_covered(key: Key) -> bool:
    """Return whether a key of a library is covered by the settings, or must stay as it is in a worker."""
    package = key[0].partition(".")[0]
    has_setting = package == "seaborn" or any(package == setting.module for setting in SETTINGS.values())
    return package in NOT_REPEATED or (has_setting and not COVERED.isdisjoint(key[1:]))
