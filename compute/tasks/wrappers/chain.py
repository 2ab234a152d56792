"""Walks through the wrappers around a function, and works out the parameters that its caller sees.

A "wrapper" is the function that a decorator puts around another function, which is called `inner` here. Its `body` is
the Python function that runs when it is called. `WrapperCode` reads that bytecode to learn whether the wrapper looks
into `args` (it "needs positions") or into `kwargs` (it "needs names"), and which `keys` it uses there.
"""

import inspect
from collections.abc import Mapping
from functools import partial
from inspect import Parameter
from keyword import iskeyword
from types import FunctionType, MethodType
from typing import Any

from ..callables import (
    BY_POSITION,
    STARRED,
    SUPPLIED,
    body_of,
    find_starred_names,
    inner_of,
    make_optional,
    signature_of,
    without_first,
)
from .bytecode import WrapperCode
from .flow import library_of


class WrapperChain:
    """What is known about the wrappers around one function. `read_parameters` fills it in."""

    def __init__(self) -> None:
        self.wrappers: list[WrapperCode] = []  # Those that the form of a call reaches, from the innermost outwards.
        self.is_wrapped = False
        self.converted: set[str] = set()  # The arguments that a wrapper may turn into the annotated type.

    def read_parameters(self, function: Any) -> list[Parameter]:
        """Return the parameters of a callable, and record what its wrappers need."""
        inner = inner_of(function)  # The callable that a wrapper, a bound method or a `partial` calls.
        body = body_of(function)  # The Python function that runs first, or None if it is compiled.
        if inner is None:  # This is the innermost function.
            parameters = [*signature_of(function).parameters.values()]
            if body is not None:
                self._record_undeclared_wrapper(function, body, parameters)
            return parameters

        try:
            parameters = self.read_parameters(inner)
            inherited = signature_of(inner)
        except ValueError:  # A compiled function has no signature, but its wrapper may declare one.
            return [*signature_of(function).parameters.values()]

        # A bound method or a `partial` removes the parameters that it has bound.
        if type(function) is MethodType or isinstance(function, partial):
            if not self.is_wrapped:
                return [*signature_of(function).parameters.values()]
            if isinstance(function, partial):
                return _bind_keywords(without_first(parameters, len(function.args)), function.keywords)
            return without_first(parameters, 1)

        # This is a decorator's wrapper. If it declares a signature of its own, that signature wins.
        self.is_wrapped = True
        if body is not None:
            parameters = self._read_through_wrapper(function, body, inner, parameters)
        if hasattr(function, "__signature__"):
            declared = signature_of(function)
            if _summarize_signature(declared) != _summarize_signature(inherited):
                return [*declared.parameters.values()]
        return parameters

    def _record_undeclared_wrapper(self, function: Any, body: FunctionType, parameters: list[Parameter]) -> None:
        """Add a callable to `wrappers` if it passes on its `*args` like a wrapper that lacks `functools.wraps`."""
        args, kwargs = find_starred_names(parameters)
        is_object = body is not function
        # A wrapper keeps the wrapped function in its closure, or in an attribute if it is an object.
        if args and (body.__closure__ or is_object):
            # An object's `body` is its `__call__`, whose first variable is `self`.
            attributes = {body.__code__.co_varnames[0]: function} if is_object else {}
            code = WrapperCode(body, args, kwargs, inner=None, attributes=attributes)
            if code.forwards:
                self.wrappers.append(code)

    def _read_through_wrapper(
        self, wrapper: Any, body: Any, inner: Any, parameters: list[Parameter]
    ) -> list[Parameter]:
        """Return the parameters of a wrapper whose wrapped function has the parameters `parameters`.

        `body` is the Python function that runs when `wrapper` is called, and `inner` is the wrapped function. This
        method also appends the analysis of `body` to `wrappers`, and adds the arguments that it may convert to
        `converted`.
        """
        wrapper_parameters = _read_own_parameters(body)

        # Find the variables that hold the call's `args` and `kwargs`, and the values that the wrapper's code can refer
        # to.
        attributes = getattr(wrapper, "__dict__", {})
        args, kwargs = find_starred_names(wrapper_parameters)
        if body is type(wrapper).__call__:  # The wrapper is an object, which `__call__` gets as `self`.
            attributes = {**attributes, wrapper_parameters[0].name: wrapper}
            wrapper_parameters = without_first(wrapper_parameters, 1)
        elif body is not wrapper:  # `wrapt` calls wrapper(wrapped, instance, args, kwargs).
            if len(wrapper_parameters) < 4:
                return parameters
            attributes = {wrapper_parameters[0].name: inner}
            args = wrapper_parameters[2].name
            kwargs = wrapper_parameters[3].name
            wrapper_parameters = []

        code = WrapperCode(body, args, kwargs, inner, attributes)
        self._record_wrapper(code, wrapper, body, has_args=args is not None)

        # `declared` has the parameters that the wrapper names itself. It may convert those that it does not pass on.
        annotations = {parameter.name: parameter.annotation for parameter in parameters}
        declared = {
            p.name: p.replace(annotation=annotations.get(p.name, p.empty))
            for p in wrapper_parameters
            if p.kind not in STARRED
        }
        if library_of(body) == "pydantic":
            self.converted.update(annotations)
        elif code.passed is not None:
            self.converted |= declared.keys() - code.passed
        return _merge_parameters(parameters, declared, code, args, kwargs)

    def _record_wrapper(self, code: WrapperCode, wrapper: Any, body: FunctionType, has_args: bool) -> None:
        """Add the analysis `code` of a wrapper to `wrappers`, corrected for known libraries and a missing `*args`."""
        if body.__globals__.get("__name__") in ("unittest.mock", "mock.mock"):
            # `patch` appends a mock to `args` for each patch that was given no replacement, except in `patch.multiple`.
            patches = getattr(wrapper, "patchings", ())
            code.needs_positions = any(
                patch.new is body.__globals__["DEFAULT"] and not patch.attribute_name for patch in patches
            )
        if library_of(body) == "decorator" and not inspect.getclosurevars(body).nonlocals.get("kwsyntax"):
            # Without its option `kwsyntax`, this library gives every call the same form, so no wrapper needs anything.
            self.wrappers = []
            code.needs_positions = code.needs_names = code.sees_form = False
        if not has_args:  # The wrappers further in get the same call, however this wrapper gets its arguments.
            self.wrappers = []
            code.needs_positions = False
            code.needs_names = True
        self.wrappers.append(code)


def _read_own_parameters(body: FunctionType) -> list[Parameter]:
    """Return the parameters in a function's own definition, even if it imitates the signature of another function."""
    # A copy has none of the attributes, such as `__wrapped__`, that `inspect.signature` would follow.
    bare_copy = type(body)(body.__code__, {}, None, body.__defaults__, body.__closure__)
    bare_copy.__kwdefaults__ = body.__kwdefaults__
    return [*signature_of(bare_copy).parameters.values()]


def _bind_keywords(parameters: list[Parameter], keywords: Mapping[str, Any]) -> list[Parameter]:
    """Return the parameters as they are after a `partial` has bound `keywords`.

    As in `inspect.signature`, a bound parameter becomes optional. All parameters from the first bound one on become
    keyword-only, and `*args` is dropped if it is among them.
    """
    first_bound = next(
        (index for index, parameter in enumerate(parameters) if parameter.name in keywords), len(parameters)
    )
    parameters = [make_optional(parameter) if parameter.name in keywords else parameter for parameter in parameters]
    return parameters[:first_bound] + [
        _make_keyword_only(parameter)
        for parameter in parameters[first_bound:]
        if parameter.kind is not parameter.VAR_POSITIONAL
    ]


def _merge_parameters(
    inner: list[Parameter], declared: dict[str, Parameter], code: WrapperCode, args: str | None, kwargs: str | None
) -> list[Parameter]:
    """Return the parameters that a wrapper's caller sees, given the `inner` parameters of the wrapped function.

    `declared` has the parameters that the wrapper names itself, and `args` and `kwargs` are the names of its starred
    ones. The wrapper's keyword-only parameters are added to `code.keys`, since it needs them by name.
    """
    inner_names = {p.name for p in inner}
    # A starred parameter passes on all inner parameters, except those that the wrapper fills in before `*args`.
    passed_names = {p.name for p in without_first(inner, code.leading)} if args or kwargs else set()
    # The wrapper also accepts the keys that it takes from `kwargs` for itself.
    used_keys = {*filter(None, code.consumed), *(code.keys & inner_names)}
    extra_names = sorted(used_keys - passed_names - declared.keys())

    # Keep the inner parameters that the wrapper passes on or declares. Those that it may supply become optional.
    visible = []
    for parameter in inner:
        if parameter.name in passed_names or parameter.name in declared:
            is_required = parameter.default is parameter.empty
            may_be_supplied = parameter.name in code.supplied or (code.adds_unknown and is_required)
            visible.append(make_optional(parameter) if may_be_supplied else parameter)

    # A wrapper with `**kwargs` alone gets all arguments by name, unless it has a required positional one of its own.
    positional = [p for p in declared.values() if p.kind in BY_POSITION]
    requires_own_argument = any(p.name not in inner_names and p.default is p.empty for p in positional)
    if kwargs and not args and not requires_own_argument:
        declared = {name: _make_keyword_only(p) for name, p in declared.items()}
    keywords = {name for name, p in declared.items() if p.kind is p.KEYWORD_ONLY}
    code.keys |= keywords
    return _append_extra_keywords(_order_parameters(visible, declared, keywords), extra_names, code, kwargs)


def _order_parameters(inner: list[Parameter], declared: dict[str, Parameter], keywords: set[str]) -> list[Parameter]:
    """Return the parameters that a wrapper has `declared`, followed by the other `inner` parameters.

    A parameter in `keywords` keeps its inner place and kind instead, because a job may give an argument by position
    even if the wrapper accepts it only by name.
    """
    kept_in_place = keywords & {p.name for p in inner}
    ordered = [p for name, p in declared.items() if name not in kept_in_place]
    for parameter in inner:
        if parameter.name in kept_in_place:
            ordered.append(declared[parameter.name].replace(kind=parameter.kind))
        elif parameter.name not in declared:
            ordered.append(parameter)
    return ordered


def _append_extra_keywords(
    parameters: list[Parameter], names: list[str], code: WrapperCode, kwargs: str | None
) -> list[Parameter]:
    """Return the parameters in a valid order, with an optional keyword-only one added for each of `names`."""
    extras = [Parameter(name, Parameter.KEYWORD_ONLY, default=SUPPLIED) for name in names if _is_name(name)]
    # If the wrapper removes a key that is computed or is no valid name, only `**kwargs` can stand for that key.
    _, existing_kwargs = find_starred_names(parameters)
    if not all(map(_is_name, code.consumed)) and not existing_kwargs:
        extras.append(Parameter(kwargs or "kwargs", Parameter.VAR_KEYWORD))
    # Sort the parameters by kind, but keep the order of all positional ones.
    return sorted(parameters + extras, key=lambda parameter: max(parameter.kind, Parameter.POSITIONAL_OR_KEYWORD))


def _summarize_signature(signature: inspect.Signature) -> list[tuple[str, bool]]:
    """Return the name of each parameter, and whether it is required."""
    return [(name, parameter.default is parameter.empty) for name, parameter in signature.parameters.items()]


def _make_keyword_only(parameter: Parameter) -> Parameter:
    """Return a parameter as keyword-only, unless it is `**kwargs`, whose kind is the only greater one."""
    return parameter.replace(kind=max(parameter.kind, Parameter.KEYWORD_ONLY))


def _is_name(name: str | None) -> bool:
    return name is not None and name.isidentifier() and not iskeyword(name)
