"""Finds out how a function's decorators need their arguments, without calling them.

A job stores its arguments by name, but a decorator's wrapper may look only at `args`, as some caches do, or only at
`kwargs`. `read_wrappers` answers that question in three steps:

1. `chain.py` walks through the wrappers, and works out the parameters that a caller sees.
2. `bytecode.py` translates each wrapper into steps, and recognizes the simple uses of `args` and `kwargs`.
3. `flow.py` follows the two variables through the other steps.

Nothing outside this directory imports those modules. Add no pattern to them: a wrapper that they cannot follow is
unclear, and the user then chooses with `@task(positional=...)`.
"""

from collections.abc import Callable, Mapping
from inspect import Parameter, getargs
from types import FunctionType
from typing import Any, NamedTuple

from .bytecode import WrapperCode
from .chain import WrapperChain


class Wrapping(NamedTuple):
    """What the wrappers around a function mean for its callers."""

    parameters: list[Parameter]  # The parameters that a caller sees.
    is_wrapped: bool  # Whether a wrapper declares what it wraps, as with `functools.wraps`.
    converted: set[str]  # The arguments that a wrapper may turn into the annotated type.
    needs_positions: bool  # Whether a wrapper may look into `args`.
    needs_names: bool  # Whether a wrapper needs all arguments in `kwargs`, and does not look into `args`.
    keys: set[str]  # The single arguments that wrappers look up in `kwargs`.
    is_unclear: bool  # Whether one wrapper may need both forms.
    sees_form: bool  # Whether `f(1)` and `f(x=1)` may have different results, apart from `keys`.


def read_wrappers(function: Callable[..., Any]) -> Wrapping:
    """Describe the wrappers around a function, which may have none."""
    chain = WrapperChain()
    parameters = chain.read_parameters(function)
    wrappers = chain.wrappers
    return Wrapping(
        parameters=parameters,
        is_wrapped=chain.is_wrapped,
        converted=chain.converted,
        needs_positions=any(wrapper.needs_positions for wrapper in wrappers),
        needs_names=any(wrapper.needs_names and not wrapper.needs_positions for wrapper in wrappers),
        keys={key for wrapper in wrappers for key in wrapper.keys},
        is_unclear=any(wrapper.needs_positions and wrapper.needs_names for wrapper in wrappers),
        sees_form=any(wrapper.sees_form for wrapper in wrappers),
    )


def count_leading_arguments(body: FunctionType, inner: Any, references: Mapping[str, Any]) -> int | None:
    """Return how many arguments the wrapper `body` puts before its caller's, as in `inner(session, *args)`.

    Return None if it may drop or reorder them. `references` has the known values of its parameters and attributes.
    The tables of studies need this to name their columns. It never affects a call.
    """
    _, args, kwargs = getargs(body.__code__)
    code = WrapperCode(body, args, kwargs, inner, references)
    return code.leading if code.keeps_order else None
