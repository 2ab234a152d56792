"""Adds the right name to the errors for unknown options and attributes. The names are in `protocol/option_hints.py`.

That table is imported only when an error happens. Type checkers see nothing of this module's work, so they still report
every wrong name.
"""

import inspect
from abc import ABCMeta
from annotationlib import Format, get_annotations
from collections.abc import Callable, Collection, Container, Iterable
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, Unpack, cast, get_args, get_origin

from ...common.errors import InvalidArgument
from ...common.signatures import read_signature

PROBED: Final = ("func", "module_path")  # Penstock itself looks for these attributes of tasks, which may be missing.


def list_options(function: Callable[..., Any]) -> list[str]:
    """Return the optional parameters of a function, and the keys of the TypedDict that its `**options` unpack."""
    names: list[str] = []
    for parameter in read_signature(function).parameters.values():
        if parameter.default is not parameter.empty or parameter.kind is parameter.KEYWORD_ONLY:
            names.append(parameter.name)
        elif get_origin(parameter.annotation) is Unpack:
            (options_class,) = get_args(parameter.annotation)
            names += get_annotations(options_class, format=Format.FORWARDREF)
    return [*dict.fromkeys(names)]


def refuse_option(name: str, call: str, accepted: Collection[str]) -> NoReturn:
    """Raise InvalidArgument for an unknown option of `call`, with its translation and all `accepted` options."""
    from ...protocol.option_hints import explain_option

    raise InvalidArgument(f"there is no option {name!r}", explain_option(name, call, accepted))


def check_names(options: Iterable[str], accepted: Container[str], function: Callable[..., Any]) -> None:
    """Raise InvalidArgument if one of the `**options` of `function` is not `accepted`."""
    for name in options:
        if name not in accepted:
            refuse_option(name, function.__qualname__, list_options(function))


def explain_keywords[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function without `**options`, so that Python's TypeError for an unknown keyword gets a hint."""

    @wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        except TypeError as error:
            # If the traceback ends here, the arguments did not fit, and the function has not started.
            if error.__traceback__ is not None and error.__traceback__.tb_next is None:
                _add_hint(error, function, kwargs)
            raise

    return cast(F, call)


def _add_hint(error: TypeError, function: Callable[..., Any], keywords: Iterable[str]) -> None:
    from ...protocol.option_hints import explain_option

    parameters = read_signature(function).parameters
    names = {name for name, parameter in parameters.items() if parameter.kind is not parameter.POSITIONAL_ONLY}
    if unknown := [name for name in keywords if name not in names]:
        error.args = (f"{error} ({explain_option(unknown[0], function.__qualname__, list_options(function))})",)


def suggest_attribute(owner: str, name: str) -> str:
    """Return the end of the message for a missing attribute, or "". `owner` is a key of the table of attributes."""
    if name.startswith("_") or name in PROBED:  # Pickling, copying and mocks look for private names all the time.
        return ""
    from ...protocol.option_hints import translate_attribute

    advice = translate_attribute(owner, name)
    return f": write {advice}" if advice else ""


def explain_attributes[C: type](owner: str) -> Callable[[C], C]:
    """Return a class decorator that adds hints for missing attributes. For classes on hot paths, see `Guess`.

    `owner` selects the class's entry in the table of hints.
    """

    def add_hook(cls: C) -> C:
        """Give the class a `__getattr__` that appends the hint, if there is one, to the AttributeError."""

        def find_missing(instance: object, name: str) -> Any:
            try:
                return _find_elsewhere(cls, instance, name)
            except AttributeError:
                # If the class has the attribute, the error comes from inside a property, and needs no hint.
                hint = "" if hasattr(type(instance), name) else suggest_attribute(owner, name)
                if not hint:
                    raise
            # The empty `name` keeps Python from adding its own "Did you mean" suggestion.
            raise AttributeError(f"{type(instance).__name__!r} object has no attribute {name!r}{hint}", name="")

        cast(Any, cls).__getattr__ = find_missing
        return cls

    return add_hook


def _find_elsewhere(cls: Any, instance: object, name: str) -> Any:
    """Ask the `__getattr__` of a class after `cls`, or else raise the error of the ordinary lookup."""
    if (next_hook := getattr(super(cls, instance), "__getattr__", None)) is not None:
        return next_hook(name)
    # Python has discarded the error of a failing property, so only a second lookup can show it.
    return object.__getattribute__(instance, name)


class Guess:
    """An attribute of another library, which is missing here. Unlike `__getattr__`, this slows down no other one."""

    def __init__(self, owner: str, name: str) -> None:
        self._owner = owner
        self._name = name

    def __get__(self, instance: object, cls: type) -> NoReturn:
        hint = suggest_attribute(self._owner, self._name)
        raise AttributeError(f"{cls.__name__!r} object has no attribute {self._name!r}{hint}", name="")


if TYPE_CHECKING:
    _ProtocolMeta = ABCMeta
else:
    _ProtocolMeta = type(Protocol)


class HidingGuesses(_ProtocolMeta):
    """The metaclass of classes with a `Guess`. It keeps the wrong names out of `dir`, which mocks and completion use.

    Its base lets a subclass also inherit from abstract classes and protocols.
    """

    __instancecheck__ = ABCMeta.__instancecheck__  # The check of protocols is slower.

    def __dir__(cls) -> list[str]:
        return _drop_guesses(cls, super().__dir__())


def _drop_guesses(holder: object, names: Iterable[str]) -> list[str]:
    return [name for name in names if type(inspect.getattr_static(holder, name, None)) is not Guess]


def correct_guesses[C: type](owner: str, names: str) -> Callable[[C], C]:
    """Return a class decorator that adds a `Guess` for each of the `names`, which are separated by spaces.

    The class needs the metaclass `HidingGuesses`.
    """

    def add_guesses(cls: C) -> C:
        for name in names.split():
            setattr(cls, name, Guess(owner, name))
        cast(Any, cls).__dir__ = lambda self: _drop_guesses(self, super(cast(Any, cls), self).__dir__())
        return cls

    return add_guesses
