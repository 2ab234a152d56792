"""Describes how a function is called through its decorators, and turns a job's named arguments back into a call."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from inspect import Parameter
from keyword import iskeyword
from types import MethodType
from typing import Any, Final

from .wrapper_code import WrapperCode, body_of, inner_of
from .wrapper_flow import library_of

_BY_POSITION: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_STARRED: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_SUPPLIED: Final = ...  # The default of a parameter for which a wrapper may supply the argument.
UNCLEAR: Final = (
    "cannot tell whether its decorators need the arguments by position or by name, so its result may be wrong: "
    "choose with @task(positional=True) or @task(positional=False)"
)
KEYWORDS: Final = (
    "its decorator reads positional arguments, but this call has only named ones, so its result may be wrong: "
    "pass them by position with @task(positional=True), or confirm the names with @task(positional=False)"
)
UNNAMED: Final = (
    "its decorator reads positional arguments, but this job has named ones, so its result may be wrong: "
    "use functools.wraps in the decorator, or confirm the names with @task(positional=False)"
)


class Parameters:
    """The parameters that the caller of a function sees, without the first `skip` of them.

    `positional` is the option of `@task`, which overrides what the code of the wrappers suggests.
    """

    def __init__(self, function: Callable[..., Any], skip: int = 0, positional: bool | None = None) -> None:
        self._wrappers: list[WrapperCode] = []
        self.is_wrapped = False
        self.converted: set[str] = set()  # The arguments that a wrapper may turn into the annotated type.
        self.all = _without_first(self._of(function), skip)
        if positional is not None and self.is_wrapped:
            self.all = [_optional(each) if each.default is each.empty else each for each in self.all]
        self.places = [each for each in self.all if each.kind in _BY_POSITION]
        rest, others = _starred(self.all)
        # The key of the values of `*args` in a job's body. With `**kwargs`, the bare name could also be a keyword.
        self.rest = f"*{rest}" if rest and others else rest
        self.takes_names = not (self.is_wrapped or rest or any(each.kind is each.POSITIONAL_ONLY for each in self.all))
        wrappers = self._wrappers if positional is None else []
        self._needs_positions = positional or any(each.needs_positions for each in wrappers)
        self._is_unclear = any(each.needs_positions and each.needs_names for each in wrappers)
        self.sees_form = any(each.sees_form or (each.keys and positional) for each in self._wrappers)
        self.guesses_positions = self._needs_positions and positional is None
        by_name = positional is False or any(each.needs_names and not each.needs_positions for each in wrappers)
        keys = {key for each in wrappers for key in each.keys}
        # The arguments from this place on are passed by name, because a wrapper looks for one of them in `kwargs`.
        self._limit = next((at for at, p in enumerate(self.places) if by_name or p.name in keys), len(self.places))

    def split(self, arguments: Mapping[str, Any], count: Any = None) -> tuple[list[Any], dict[str, Any], str]:
        """Return the positional and the keyword arguments of a call, and a warning or "".

        `count` is the number of arguments that the submitter gave by position, if the job says so.
        """
        named = dict(arguments)
        values = []
        rest = named.pop(self.rest, ()) if self.rest else ()
        given = [at for at, each in enumerate(self.places, 1) if each.name in named]
        if type(count) is not int or not (count or self.guesses_positions):
            count = len(self.places) if self._needs_positions and not self._is_unclear else 0
        wanted = max((at for at in given if at <= count), default=0)
        least = max((at for at in given if self.places[at - 1].kind is Parameter.POSITIONAL_ONLY), default=0)
        for each in self.places[: None if rest else max(least, min(wanted, self._limit))]:
            if each.name not in named and (each.default is _SUPPLIED or each.default is each.empty):
                break
            values.append(named.pop(each.name, each.default))
        warning = ""
        if self.guesses_positions:
            if len(values) < wanted or (self._is_unclear and given):
                warning = UNCLEAR
            elif given and not values:
                warning = KEYWORDS
            elif self.rest and named and not (self.places or rest):
                warning = UNNAMED
        return [*values, *rest], named, warning

    def _of(self, function: Any) -> list[Parameter]:
        """Return the parameters of a callable, and record what its wrappers need."""
        inner = inner_of(function)
        body = body_of(function)
        if inner is None:
            found = [*signature_of(function).parameters.values()]
            if body is not None and (body.__closure__ or body is not function) and _starred(found)[0]:
                # It may be a wrapper without `functools.wraps`.
                itself = {} if body is function else {body.__code__.co_varnames[0]: function}
                code = WrapperCode(body, *_starred(found), None, itself)
                self._wrappers += [code] if code.forwards else []
            return found
        try:
            found, inherited = self._of(inner), signature_of(inner)
        except ValueError:  # A compiled function has no signature, but its wrapper may declare one.
            return [*signature_of(function).parameters.values()]
        if type(function) is MethodType or isinstance(function, partial):
            if not self.is_wrapped:
                return [*signature_of(function).parameters.values()]
            if not isinstance(function, partial):
                return _without_first(found, 1)
            found = _without_first(found, len(function.args))
            first = next((at for at, each in enumerate(found) if each.name in function.keywords), len(found))
            found = [_optional(each) if each.name in function.keywords else each for each in found]
            return found[:first] + [_keyword(each) for each in found[first:] if each.kind is not each.VAR_POSITIONAL]
        self.is_wrapped = True
        found = found if body is None else self._through(function, body, inner, found)
        declared = signature_of(function) if hasattr(function, "__signature__") else inherited
        return found if _outline(declared) == _outline(inherited) else [*declared.parameters.values()]

    def _through(self, wrapper: Any, body: Any, inner: Any, found: list[Parameter]) -> list[Parameter]:
        """Return the parameters of a wrapper whose wrapped function has the parameters `found`."""
        # A copy has none of the attributes with which a wrapper imitates the signature of another function.
        bare = type(body)(body.__code__, {}, None, body.__defaults__, body.__closure__)
        bare.__kwdefaults__ = body.__kwdefaults__
        own = [*signature_of(bare).parameters.values()]
        attributes = getattr(wrapper, "__dict__", {})
        args, kwargs = _starred(own)
        if body is type(wrapper).__call__:
            attributes = {**attributes, own[0].name: wrapper}
            own = _without_first(own, 1)
        elif body is not wrapper:  # `wrapt` calls wrapper(wrapped, instance, args, kwargs).
            if len(own) < 4:
                return found
            attributes = {own[0].name: inner}
            args = own[2].name
            kwargs = own[3].name
            own = []
        code = WrapperCode(body, args, kwargs, inner, attributes)
        if body.__globals__.get("__name__") in ("unittest.mock", "mock.mock"):  # `patch` appends its mocks to `args`.
            patches = getattr(wrapper, "patchings", ())
            code.needs_positions = any(p.new is body.__globals__["DEFAULT"] and not p.attribute_name for p in patches)
        if library_of(body) == "decorator" and not inspect.getclosurevars(body).nonlocals.get("kwsyntax"):
            self._wrappers = []  # This library gives every call the same form.
            code.needs_positions = code.needs_names = code.sees_form = False
        if args is None:  # The wrappers further in get the same call, however this wrapper gets its arguments.
            self._wrappers = []
            code.needs_positions = False
            code.needs_names = True
        self._wrappers.append(code)
        annotations = {each.name: each.annotation for each in found}
        mine = {p.name: p.replace(annotation=annotations.get(p.name, p.empty)) for p in own if p.kind not in _STARRED}
        if library_of(body) == "pydantic":
            self.converted.update(annotations)
        elif code.passed is not None:
            self.converted |= mine.keys() - code.passed
        first = [each for each in mine.values() if each.kind in _BY_POSITION]
        passed = {each.name for each in _without_first(found, code.leading)} if args or kwargs else set()
        extra = sorted({*filter(None, code.consumed), *(code.keys & annotations.keys())} - passed - mine.keys())
        found = [
            _optional(p) if p.name in code.supplied or (code.adds_unknown and p.default is p.empty) else p
            for p in found
            if p.name in passed or p.name in mine
        ]
        if kwargs and not args and all(p.name in annotations or p.default is not p.empty for p in first):
            mine = {name: _keyword(each) for name, each in mine.items()}
        # A job may give an argument by position even if the wrapper accepts it only by name.
        keywords = {name for name, each in mine.items() if each.kind is each.KEYWORD_ONLY}
        code.keys |= keywords
        found = [mine.pop(p.name).replace(kind=p.kind) if p.name in keywords else p for p in found]
        found = [*mine.values(), *(each for each in found if each.name not in mine)]
        found += [Parameter(name, Parameter.KEYWORD_ONLY, default=_SUPPLIED) for name in extra if _is_name(name)]
        if not all(map(_is_name, code.consumed)) and not _starred(found)[1]:
            found.append(Parameter(kwargs or "kwargs", Parameter.VAR_KEYWORD))
        return sorted(found, key=lambda each: max(each.kind, Parameter.POSITIONAL_OR_KEYWORD))


def signature_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a function, even if an annotation names a type that only type checkers import."""
    # Older versions of Python mistake an object with `__get__` for a built-in function.
    if inspect.ismethoddescriptor(function) and not hasattr(function, "__wrapped__") and (body := body_of(function)):
        function = function if hasattr(function, "__signature__") else MethodType(body, function)
    if sys.version_info >= (3, 14):  # reading annotations would evaluate them
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def _outline(signature: inspect.Signature) -> list[tuple[str, bool]]:
    return [(name, each.default is each.empty) for name, each in signature.parameters.items()]


def _starred(parameters: Sequence[Parameter]) -> tuple[str | None, str | None]:
    """Return the names of the parameters `*args` and `**kwargs`."""
    names = {each.kind: each.name for each in parameters}
    return names.get(Parameter.VAR_POSITIONAL), names.get(Parameter.VAR_KEYWORD)


def _without_first(parameters: Sequence[Parameter], count: int) -> list[Parameter]:
    return [each for at, each in enumerate(parameters) if at >= count or each.kind not in _BY_POSITION]


def _optional(parameter: Parameter) -> Parameter:
    return parameter if parameter.kind in _STARRED else parameter.replace(default=_SUPPLIED)


def _keyword(parameter: Parameter) -> Parameter:
    return parameter.replace(kind=max(parameter.kind, Parameter.KEYWORD_ONLY))


def _is_name(name: str | None) -> bool:
    return name is not None and name.isidentifier() and not iskeyword(name)
