"""Unpickles the results of a study without the study's own code.

Importing the script would run it, and its classes may have been edited since. So an object of the program's own classes
becomes a dictionary of its fields, or the list, number or string that it is made of.

While a result is unpickled, a *stand-in* class takes the place of each of these classes, and its instances collect the
data. Afterwards, they are replaced with built-in values. `unresolved` lists the stand-ins that still await this.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import IO, Any, Final

from ...capture.objects import bytecode, unpickling
from ...common.errors import NotFound
from ..reuse.run_record import Context

RUN_AGAIN: Final = "the study's script gets the whole objects when it runs again"
_CLASS_OF: Final = (unpickling.class_of.__module__, unpickling.class_of.__name__)  # how results name a script's class


class _StandInClass(type):
    owner: ResultUnpickler

    def __getattr__(cls, name: str) -> str:
        """Return the name of an enum member, which some versions of Python pickle as an attribute of its class."""
        if name.startswith("_") or name == "owner" or not cls.owner.is_loading:
            raise AttributeError(name)
        cls.owner.unresolved.pop(id(cls), None)
        return name


class _StandIn(metaclass=_StandInClass):
    """Collects whatever a pickle gives to an object. `names` is what `Context.classes` has for the object's class."""

    names: Sequence[str] | Mapping[str, str] = ()
    arguments: tuple[Any, ...]
    fields: dict[Any, Any]
    items: list[Any]

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Any:
        """Return a stand-in that keeps the arguments from the pickle.

        If the class is an enum, return the name of the member instead.
        """
        if not cls.owner.is_loading:  # An object of a library, such as a model, is calling the program's function.
            raise NotFound(f"a table of results does not import {cls.__name__}", RUN_AGAIN)
        cls.owner.unresolved.pop(id(cls), None)
        # Only the `names` of an enum are a mapping, from the values of its members to their names.
        if isinstance(cls.names, Mapping) and len(args) == 1:  # The name of a member also fits into an array.
            return cls.names.get(ascii(args[0]), args[0])

        stand_in = super().__new__(cls)
        cls.owner.unresolved[id(stand_in)] = cls.__name__
        stand_in.arguments = args
        stand_in.fields = kwargs
        stand_in.items = []
        return stand_in

    def __setstate__(self, state: Any) -> None:
        """Store the state from the pickle: named attributes in `fields`, and values without names in `arguments`."""
        match state:
            case {"__dict__": dict(fields)} | (None, dict(fields)) | dict(fields):  # pydantic, slots or a plain object
                self.fields |= fields
            case (dict(fields), dict(slots)) if type(state) is tuple:  # an object with both a dictionary and slots
                self.fields |= fields | slots
            case [*values]:  # A frozen dataclass with slots stores only its values.
                self.arguments = tuple(values)
            case _:
                self.arguments = (state,)

    def __setitem__(self, key: Any, value: Any) -> None:
        self.fields[key] = value

    def append(self, value: Any) -> None:
        self.items.append(value)

    def __repr__(self) -> str:
        return f"<stand-in for {type(self).__name__}>"

    def to_builtin(self) -> Any:
        """Return the contents as a built-in value, which may still contain stand-ins."""
        # A named tuple or a dataclass may be pickled as its bare values, which get their field names back here.
        if self.names and len(self.names) == len(self.arguments):
            return dict(zip(self.names, self.arguments, strict=True)) | self.fields

        # What has no name are the items of a list subclass, or the arguments of the constructor.
        contents = self.items or self.arguments
        if len(self.arguments) == 1:
            contents = self.arguments[0]
        if not self.fields:
            return contents
        if self.items or self.arguments:
            return {"value": contents} | self.fields
        return self.fields


@dataclass
class Shortcomings:
    """The modules that some results lack, and the classes and functions whose stand-ins are still in these results."""

    missing_modules: set[str] = field(default_factory=set)
    unreplaced_names: set[str] = field(default_factory=set)

    def list_warnings(self) -> list[str]:
        warnings = []
        if self.missing_modules:
            modules = ", ".join(sorted(self.missing_modules))
            warnings.append(f"{modules} cannot be imported, so the rows have only the stored parts of its objects")
        if self.unreplaced_names:
            names = ", ".join(sorted(self.unreplaced_names))
            warnings.append(f"some objects of libraries have only stand-ins for your own {names}: {RUN_AGAIN}")
        return warnings


class ResultUnpickler:
    """Loads the results of the calls that have one `Context`."""

    def __init__(self, context: Context, shortcomings: Shortcomings) -> None:
        self.is_loading = False
        self.unresolved: dict[int, str] = {}  # the name of each stand-in of the latest result, until it is replaced
        self._own_modules = {"__main__", *context.modules}
        self._names_by_class = context.classes
        self._shortcomings = shortcomings
        self._missing_modules = shortcomings.missing_modules
        self._stand_ins: dict[str, type] = {}

    def load(self, file: IO[bytes]) -> Any:
        """Unpickle one result, and replace its stand-ins with built-in values. Unpickling can raise any exception.

        The names of the stand-ins that cannot be replaced are added to the shortcomings.
        """
        unpickler = _Unpickler(file)
        unpickler.owner = self
        self.unresolved = {}
        self.is_loading = True
        try:
            value = unpickler.load()
        finally:
            self.is_loading = False

        if self.unresolved:
            value = _replace_stand_ins(value, {})
            self._shortcomings.unreplaced_names.update(self.unresolved.values())
        return value

    def find_stand_in(self, module: str, name: str) -> Any:
        """Return what takes the place of a global in a pickle, or None if the global has to be imported."""
        if (module, name) == _CLASS_OF:  # The pickle calls this function with a key that ends with the class's name.
            return lambda key: self._make_stand_in(key.split(" ", 2)[-1])
        if module in self._own_modules or module in self._missing_modules:
            return self._make_stand_in(f"{module}:{name}")
        return None

    def record_missing(self, module: str) -> None:
        self._missing_modules.add(module)

    def _make_stand_in(self, qualified_name: str) -> type:
        """Return the stand-in class for "module:name", creating it on first use, and count it as unresolved."""
        if qualified_name not in self._stand_ins:
            attributes = {"names": self._names_by_class.get(qualified_name, ()), "owner": self}
            self._stand_ins[qualified_name] = _StandInClass(qualified_name.rpartition(":")[2], (_StandIn,), attributes)
        stand_in = self._stand_ins[qualified_name]
        self.unresolved[id(stand_in)] = stand_in.__name__
        return stand_in


class _Unpickler(bytecode.Unpickler):
    owner: ResultUnpickler

    def find_class(self, module: str, name: str) -> Any:
        if (stand_in := self.owner.find_stand_in(module, name)) is not None:
            return stand_in
        try:
            return super().find_class(module, name)
        except ImportError:
            self.owner.record_missing(module)
            return self.owner.find_stand_in(module, name)


def _replace_stand_ins(value: Any, copies: dict[int, tuple[Any, Any]]) -> Any:
    """Return a value with built-in values in place of its stand-ins.

    `copies` has the original and the copy of each container so far, because a value may refer to itself.
    """
    if id(value) in copies:
        return copies[id(value)][1]

    if isinstance(value, _StandInClass):  # The result contains a class or a function itself, which becomes its name.
        value.owner.unresolved.pop(id(value), None)
        return value.__name__

    contents = value
    if isinstance(value, _StandIn):
        type(value).owner.unresolved.pop(id(value), None)
        contents = value.to_builtin()

    # A mutable container is registered in `copies` before it is filled, so that its items can refer to it.
    if isinstance(contents, dict):
        mapping: dict[Any, Any] = {}
        copies[id(value)] = value, mapping
        for key, item in contents.items():
            mapping[_replace_in_key(key, copies)] = _replace_stand_ins(item, copies)
        return mapping
    if isinstance(contents, list):
        items: list[Any] = []
        copies[id(value)] = value, items
        items.extend(_replace_stand_ins(item, copies) for item in contents)
        return items
    if type(contents) in (set, frozenset):
        return {_replace_in_key(item, copies) for item in contents}
    if type(contents) is tuple:
        return tuple(_replace_stand_ins(item, copies) for item in contents)
    if isinstance(contents, tuple) and hasattr(contents, "_make"):  # a named tuple
        return contents._make(_replace_stand_ins(item, copies) for item in contents)
    # Any other object stays as it is. The contents of a stand-in may be another stand-in.
    if contents is value:
        return value
    return _replace_stand_ins(contents, copies)


def _replace_in_key(key: Any, copies: dict[int, tuple[Any, Any]]) -> Any:
    """Like `_replace_stand_ins`, for a value that has to stay hashable."""
    key = _replace_stand_ins(key, copies)
    try:
        hash(key)
    except TypeError:
        return repr(key)
    return key
