"""Describes how a function is called through its decorators, and turns a job's named arguments back into a call.

A "wrapper" is the function that a decorator puts around another function. `WrapperCode` reads its bytecode to learn
whether it looks into `args` (it "needs positions") or into `kwargs` (it "needs names"), and which `keys` it uses there.
"""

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
UNCLEAR_WARNING: Final = (
    "cannot tell whether its decorators need the arguments by position or by name, so its result may be wrong: "
    "choose with @task(positional=True) or @task(positional=False)"
)
KEYWORDS_WARNING: Final = (
    "its decorator reads positional arguments, but this call has only named ones, so its result may be wrong: "
    "pass them by position with @task(positional=True), or confirm the names with @task(positional=False)"
)
UNNAMED_WARNING: Final = (
    "its decorator reads positional arguments, but this job has named ones, so its result may be wrong: "
    "use functools.wraps in the decorator, or confirm the names with @task(positional=False)"
)


class Parameters:
    """The parameters that the caller of a function sees, without the first `skip` of them.

    `positional` is the option of `@task`, which overrides what the code of the wrappers suggests.
    """

    def __init__(self, function: Callable[..., Any], skip: int = 0, positional: bool | None = None) -> None:
        """Read the parameters of a function, and decide which arguments its wrappers need by position."""
        self._wrappers: list[WrapperCode] = []
        self.is_wrapped = False
        self.converted: set[str] = set()  # The arguments that a wrapper may turn into the annotated type.
        self.all = _without_first(self._read_parameters(function), skip)
        if positional is not None and self.is_wrapped:
            # With an explicit `positional`, a decorator may supply any argument.
            self.all = [
                _make_optional(parameter) if parameter.default is parameter.empty else parameter
                for parameter in self.all
            ]

        self.positional = [parameter for parameter in self.all if parameter.kind in _BY_POSITION]
        args_name, kwargs_name = _find_starred_names(self.all)
        # The key of the values of `*args` in a job's body. With `**kwargs`, the bare name could also be a keyword.
        self.args_key = f"*{args_name}" if args_name and kwargs_name else args_name
        # Whether all arguments can simply be passed by name.
        self.takes_names = not (
            self.is_wrapped or args_name or any(parameter.kind is parameter.POSITIONAL_ONLY for parameter in self.all)
        )

        # Combine what the wrappers need, unless the option `positional` decides.
        wrappers = self._wrappers if positional is None else []
        self._needs_positions = positional or any(wrapper.needs_positions for wrapper in wrappers)
        self._is_unclear = any(wrapper.needs_positions and wrapper.needs_names for wrapper in wrappers)
        # Whether `f(1)` and `f(x=1)` may have different results.
        self.sees_form = any(wrapper.sees_form or (wrapper.keys and positional) for wrapper in self._wrappers)
        # Whether passing by position rests only on the reading of the wrappers' code, so that `split` may warn.
        self.guesses_positions = self._needs_positions and positional is None

        needs_names = positional is False or any(
            wrapper.needs_names and not wrapper.needs_positions for wrapper in wrappers
        )
        keys = {key for wrapper in wrappers for key in wrapper.keys}
        # The arguments from this index on are passed by name, because a wrapper looks for one of them in `kwargs`.
        self._positional_limit = next(
            (index for index, parameter in enumerate(self.positional) if needs_names or parameter.name in keys),
            len(self.positional),
        )

    def split(self, arguments: Mapping[str, Any], count: Any = None) -> tuple[list[Any], dict[str, Any], str]:
        """Return the positional and the keyword arguments of a call, and a warning or "".

        `arguments` has all arguments by name. `count` is the number of arguments that the submitter gave by position,
        if the job says so.
        """
        named = dict(arguments)
        values = []
        star_args = named.pop(self.args_key, ()) if self.args_key else ()
        # Positions start at 1, so a position is also the number of arguments up to that parameter.
        given_positions = [position for position, parameter in enumerate(self.positional, 1) if parameter.name in named]

        # Find how many arguments should be passed by position, and how many must be, because they are positional-only.
        # Without a useful `count` from the job, pass all by position if the wrappers clearly need that, and else none.
        if type(count) is not int or not (count or self.guesses_positions):
            count = len(self.positional) if self._needs_positions and not self._is_unclear else 0
        preferred_count = max((position for position in given_positions if position <= count), default=0)
        required_count = max(
            (
                position
                for position in given_positions
                if self.positional[position - 1].kind is Parameter.POSITIONAL_ONLY
            ),
            default=0,
        )

        # Move these arguments from `named` to `values`. Before `*args`, all parameters must be passed by position.
        limit = None if star_args else max(required_count, min(preferred_count, self._positional_limit))
        for parameter in self.positional[:limit]:
            # Stop at a gap that no real default can fill.
            if parameter.name not in named and (parameter.default is _SUPPLIED or parameter.default is parameter.empty):
                break
            values.append(named.pop(parameter.name, parameter.default))

        # Warn if the guess about what the wrappers need may be wrong.
        warning = ""
        if self.guesses_positions:
            if len(values) < preferred_count or (self._is_unclear and given_positions):
                warning = UNCLEAR_WARNING
            elif given_positions and not values:
                warning = KEYWORDS_WARNING
            elif self.args_key and named and not (self.positional or star_args):
                warning = UNNAMED_WARNING
        return [*values, *star_args], named, warning

    def _read_parameters(self, function: Any) -> list[Parameter]:
        """Return the parameters of a callable, and record what its wrappers need."""
        inner = inner_of(function)  # The callable that a wrapper, a bound method or a `partial` calls.
        body = body_of(function)  # The Python function that runs first, or None if it is compiled.
        if inner is None:  # This is the innermost function.
            parameters = [*signature_of(function).parameters.values()]
            if body is not None and (body.__closure__ or body is not function) and _find_starred_names(parameters)[0]:
                # It may be a wrapper without `functools.wraps`.
                # For a callable object, `body` is its `__call__`, whose first variable (`self`) refers to the object.
                attributes = {} if body is function else {body.__code__.co_varnames[0]: function}
                code = WrapperCode(body, *_find_starred_names(parameters), None, attributes)
                self._wrappers += [code] if code.forwards else []
            return parameters

        try:
            parameters, inherited = self._read_parameters(inner), signature_of(inner)
        except ValueError:  # A compiled function has no signature, but its wrapper may declare one.
            return [*signature_of(function).parameters.values()]

        # A bound method or a `partial` removes the parameters that it has bound.
        if type(function) is MethodType or isinstance(function, partial):
            if not self.is_wrapped:
                return [*signature_of(function).parameters.values()]
            if not isinstance(function, partial):
                return _without_first(parameters, 1)
            parameters = _without_first(parameters, len(function.args))
            # As in `inspect.signature`, a bound keyword becomes optional, and all parameters from it on are
            # keyword-only.
            first_keyword = next(
                (index for index, parameter in enumerate(parameters) if parameter.name in function.keywords),
                len(parameters),
            )
            parameters = [
                _make_optional(parameter) if parameter.name in function.keywords else parameter
                for parameter in parameters
            ]
            return parameters[:first_keyword] + [
                _make_keyword_only(parameter)
                for parameter in parameters[first_keyword:]
                if parameter.kind is not parameter.VAR_POSITIONAL
            ]

        # This is a decorator's wrapper. If it declares a signature of its own, that signature wins.
        self.is_wrapped = True
        parameters = parameters if body is None else self._read_through_wrapper(function, body, inner, parameters)
        declared = signature_of(function) if hasattr(function, "__signature__") else inherited
        return (
            parameters
            if _summarize_signature(declared) == _summarize_signature(inherited)
            else [*declared.parameters.values()]
        )

    def _read_through_wrapper(
        self, wrapper: Any, body: Any, inner: Any, parameters: list[Parameter]
    ) -> list[Parameter]:
        """Return the parameters of a wrapper whose wrapped function has the parameters `parameters`.

        `body` is the Python function that runs when `wrapper` is called, and `inner` is the wrapped function. This
        method also appends the analysis of `body` to `_wrappers`, and adds the arguments that it may convert to
        `converted`.
        """
        # A copy has none of the attributes with which a wrapper imitates the signature of another function.
        bare_copy = type(body)(body.__code__, {}, None, body.__defaults__, body.__closure__)
        bare_copy.__kwdefaults__ = body.__kwdefaults__
        wrapper_parameters = [*signature_of(bare_copy).parameters.values()]

        # Find the variables that hold the call's `args` and `kwargs`, and the values that the wrapper's code can refer
        # to.
        attributes = getattr(wrapper, "__dict__", {})
        args, kwargs = _find_starred_names(wrapper_parameters)
        if body is type(wrapper).__call__:  # The wrapper is an object, which `__call__` gets as `self`.
            attributes = {**attributes, wrapper_parameters[0].name: wrapper}
            wrapper_parameters = _without_first(wrapper_parameters, 1)
        elif body is not wrapper:  # `wrapt` calls wrapper(wrapped, instance, args, kwargs).
            if len(wrapper_parameters) < 4:
                return parameters
            attributes = {wrapper_parameters[0].name: inner}
            args = wrapper_parameters[2].name
            kwargs = wrapper_parameters[3].name
            wrapper_parameters = []

        # Analyze the wrapper's code, and correct the result for known libraries.
        code = WrapperCode(body, args, kwargs, inner, attributes)
        if body.__globals__.get("__name__") in ("unittest.mock", "mock.mock"):  # `patch` appends its mocks to `args`.
            patches = getattr(wrapper, "patchings", ())
            code.needs_positions = any(
                patch.new is body.__globals__["DEFAULT"] and not patch.attribute_name for patch in patches
            )
        if library_of(body) == "decorator" and not inspect.getclosurevars(body).nonlocals.get("kwsyntax"):
            self._wrappers = []  # This library gives every call the same form.
            code.needs_positions = code.needs_names = code.sees_form = False
        if args is None:  # The wrappers further in get the same call, however this wrapper gets its arguments.
            self._wrappers = []
            code.needs_positions = False
            code.needs_names = True
        self._wrappers.append(code)

        # `declared` has the parameters that the wrapper names itself. It may convert those that it does not pass on.
        annotations = {parameter.name: parameter.annotation for parameter in parameters}
        declared = {
            p.name: p.replace(annotation=annotations.get(p.name, p.empty))
            for p in wrapper_parameters
            if p.kind not in _STARRED
        }
        if library_of(body) == "pydantic":
            self.converted.update(annotations)
        elif code.passed is not None:
            self.converted |= declared.keys() - code.passed

        # Keep the inner parameters that the wrapper passes on or declares. Those that it may supply become optional.
        positional = [parameter for parameter in declared.values() if parameter.kind in _BY_POSITION]
        passed_names = (
            {parameter.name for parameter in _without_first(parameters, code.leading)} if args or kwargs else set()
        )
        # The wrapper also accepts the keys that it takes from `kwargs` for itself.
        extra_names = sorted(
            {*filter(None, code.consumed), *(code.keys & annotations.keys())} - passed_names - declared.keys()
        )
        parameters = [
            _make_optional(p) if p.name in code.supplied or (code.adds_unknown and p.default is p.empty) else p
            for p in parameters
            if p.name in passed_names or p.name in declared
        ]

        if kwargs and not args and all(p.name in annotations or p.default is not p.empty for p in positional):
            declared = {name: _make_keyword_only(parameter) for name, parameter in declared.items()}
        # A job may give an argument by position even if the wrapper accepts it only by name.
        keywords = {name for name, parameter in declared.items() if parameter.kind is parameter.KEYWORD_ONLY}
        code.keys |= keywords
        parameters = [declared.pop(p.name).replace(kind=p.kind) if p.name in keywords else p for p in parameters]

        # Put the wrapper's own parameters first and the extra names last. A computed key requires `**kwargs`.
        parameters = [*declared.values(), *(parameter for parameter in parameters if parameter.name not in declared)]
        parameters += [
            Parameter(name, Parameter.KEYWORD_ONLY, default=_SUPPLIED) for name in extra_names if _is_name(name)
        ]
        if not all(map(_is_name, code.consumed)) and not _find_starred_names(parameters)[1]:
            parameters.append(Parameter(kwargs or "kwargs", Parameter.VAR_KEYWORD))
        # Sort the parameters by kind, but keep the order of all positional ones.
        return sorted(parameters, key=lambda parameter: max(parameter.kind, Parameter.POSITIONAL_OR_KEYWORD))


def signature_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a function, even if an annotation names a type that only type checkers import."""
    # Older versions of Python mistake an object with `__get__` for a built-in function.
    if inspect.ismethoddescriptor(function) and not hasattr(function, "__wrapped__") and (body := body_of(function)):
        function = function if hasattr(function, "__signature__") else MethodType(body, function)
    if sys.version_info >= (3, 14):  # reading annotations would evaluate them
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)


def _summarize_signature(signature: inspect.Signature) -> list[tuple[str, bool]]:
    return [(name, parameter.default is parameter.empty) for name, parameter in signature.parameters.items()]


def _find_starred_names(parameters: Sequence[Parameter]) -> tuple[str | None, str | None]:
    """Return the names of the parameters `*args` and `**kwargs`."""
    names = {parameter.kind: parameter.name for parameter in parameters}
    return names.get(Parameter.VAR_POSITIONAL), names.get(Parameter.VAR_KEYWORD)


def _without_first(parameters: Sequence[Parameter], count: int) -> list[Parameter]:
    return [
        parameter for index, parameter in enumerate(parameters) if index >= count or parameter.kind not in _BY_POSITION
    ]


def _make_optional(parameter: Parameter) -> Parameter:
    return parameter if parameter.kind in _STARRED else parameter.replace(default=_SUPPLIED)


def _make_keyword_only(parameter: Parameter) -> Parameter:
    return parameter.replace(kind=max(parameter.kind, Parameter.KEYWORD_ONLY))


def _is_name(name: str | None) -> bool:
    return name is not None and name.isidentifier() and not iskeyword(name)
