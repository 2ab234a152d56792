"""Turns a job's named arguments back into a call, in the form that the function's decorators need.

A "wrapper" is the function that a decorator puts around another function. It "needs positions" if it looks into `args`,
and "needs names" if it looks into `kwargs`. `wrappers/` finds that out, unless the task's option `positional` decides.

A call that was written in Python has a `count` of its positional arguments. A job from a dictionary, the command line,
HTTP or a schedule has only names, so its form must be chosen here. It is refused if no form is known to be right.
"""

from collections.abc import Callable, Mapping
from inspect import Parameter
from typing import Any, Final

from ...common.errors import InvalidArgument
from .callables import BY_POSITION, SUPPLIED, find_starred_names, make_optional, without_first
from .wrappers import read_wrappers

_CHOOSE: Final = "choose with @task(positional=True) or @task(positional=False)"
_MIXED_WARNING: Final = (
    "its decorators read both positional and named arguments, and get some by name, so its result may be wrong: "
    f"{_CHOOSE}"
)
_KEYWORDS_WARNING: Final = (
    "its decorator reads positional arguments, but this call has only named ones, so its result may be wrong: "
    "pass them by position with @task(positional=True), or confirm the names with @task(positional=False)"
)
_UNNAMED_WARNING: Final = (
    "its decorator reads positional arguments, but this job has named ones, so its result may be wrong: "
    "use functools.wraps in the decorator, or confirm the names with @task(positional=False)"
)


class Parameters:
    """The parameters that the caller of a function sees, without the first `skip` of them.

    `positional` is the option of `@task`, which overrides what the code of the wrappers suggests. `task_name` is empty
    for a function that has no such option, and whose calls are therefore never refused.
    """

    def __init__(
        self, function: Callable[..., Any], skip: int = 0, positional: bool | None = None, task_name: str = ""
    ) -> None:
        """Read the parameters of a function, and decide which arguments its wrappers need by position."""
        wrapping = read_wrappers(function)
        self._task_name = task_name
        self.is_wrapped = wrapping.is_wrapped
        self.converted = wrapping.converted  # The arguments that a wrapper may turn into the annotated type.
        # Whether `f(1)` and `f(x=1)` may have different results.
        self.sees_form = wrapping.sees_form or bool(wrapping.keys and positional)

        self.all = without_first(wrapping.parameters, skip)
        if positional is not None and self.is_wrapped:
            # With an explicit `positional`, a decorator may supply any argument.
            self.all = [
                make_optional(parameter) if parameter.default is parameter.empty else parameter
                for parameter in self.all
            ]
        self.positional = [parameter for parameter in self.all if parameter.kind in BY_POSITION]

        # The key of the values of `*args` in a job's body. With `**kwargs`, the bare name could also be a keyword.
        args_name, kwargs_name = find_starred_names(self.all)
        self.args_key = f"*{args_name}" if args_name and kwargs_name else args_name
        # Whether all arguments can simply be passed by name.
        has_positional_only = any(parameter.kind is parameter.POSITIONAL_ONLY for parameter in self.all)
        self.takes_names = not (self.is_wrapped or args_name or has_positional_only)

        if positional is not None:  # The option replaces what was read from the wrappers.
            wrapping = wrapping._replace(
                needs_positions=positional, needs_names=not positional, keys=set(), is_unclear=False
            )
        self._wrapping = wrapping
        # Whether passing by position rests only on the reading of the wrappers' code, so that `split` may object.
        self.guesses_positions = wrapping.needs_positions and positional is None

        # The arguments from this index on are passed by name, because a wrapper looks for one of them in `kwargs`.
        self._positional_limit = len(self.positional)
        for index, parameter in enumerate(self.positional):
            if wrapping.needs_names or parameter.name in wrapping.keys:
                self._positional_limit = index
                break

    def split(self, arguments: Mapping[str, Any], count: Any = None) -> tuple[list[Any], dict[str, Any], str]:
        """Return the positional and the keyword arguments of a call, and a warning or "".

        `arguments` has all arguments by name. `count` is the number of arguments that the submitter gave by position,
        if the job says so. Raises InvalidArgument if it does not, and the wrappers leave the right form open.
        """
        named = dict(arguments)
        star_args = named.pop(self.args_key, ()) if self.args_key else ()

        # A count of 0 matters only if it contradicts a guess. Otherwise the wrappers or the option decide.
        is_written = type(count) is int and (count != 0 or self.guesses_positions)
        if not is_written:
            prefers_positions = self._wrapping.needs_positions and not self._wrapping.is_unclear
            count = len(self.positional) if prefers_positions else 0

        # Find how many arguments should be passed by position, and how many must be, because they are positional-only.
        preferred_count = required_count = 0
        for position, parameter in enumerate(self.positional, 1):
            if parameter.name in named and position <= count:
                preferred_count = position
            if parameter.name in named and parameter.kind is Parameter.POSITIONAL_ONLY:
                required_count = position

        # Move these arguments from `named` to `values`. Before `*args`, all parameters must be passed by position.
        values = []
        limit = None if star_args else max(required_count, self._limit_positions(preferred_count, is_written))
        for parameter in self.positional[:limit]:
            has_real_default = parameter.default is not SUPPLIED and parameter.default is not parameter.empty
            if parameter.name not in named and not has_real_default:  # Nothing can fill this gap.
                break
            values.append(named.pop(parameter.name, parameter.default))

        args = [*values, *star_args]
        if not self.guesses_positions:
            return args, named, ""
        if self._task_name and not is_written:
            self._check_form(args, named)
        if len(values) < preferred_count:
            return args, named, _MIXED_WARNING
        return args, named, self._choose_warning(args, named)

    def count_to_send(self, value_count: int, has_written_keywords: bool) -> int | None:
        """Return the `count` to send with a call that has `value_count` positional arguments, or None."""
        if value_count:
            return min(value_count, len(self.positional)) if self.is_wrapped else None
        # A wrapper without `wraps` cannot see the form of the arguments that it names itself.
        may_see_form = self.is_wrapped or not self.positional
        if has_written_keywords and self.guesses_positions and may_see_form:
            return 0
        return None

    def _limit_positions(self, preferred_count: int, is_written: bool) -> int:
        """Return how many of the first `preferred_count` arguments the wrappers may get by position."""
        # If the wrappers read both forms, only the form of the written call is known to be right.
        if is_written and self.guesses_positions:
            return preferred_count
        return min(preferred_count, self._positional_limit)

    def _check_form(self, args: list[Any], named: Mapping[str, Any]) -> None:
        """Raise InvalidArgument if the form that was chosen for a job with only names may give a wrong result."""
        if self._lacks_parameter_names(args, named):
            raise InvalidArgument(
                f"a decorator of {self._task_name} may read positional arguments, but this job has only named ones",
                "use functools.wraps in the decorator, or confirm the names with @task(positional=False)",
            )
        # Some wrapper needs positions here, so one that needs names contradicts it.
        is_undecided = self._wrapping.is_unclear or self._wrapping.needs_names
        # Without `is_wrapped`, the parameters are the wrapper's own, and get their arguments in either form.
        if is_undecided and self.is_wrapped and self._could_be_positional(named):
            raise InvalidArgument(
                f"cannot tell whether the decorators of {self._task_name} need this job's arguments by position or by "
                "name",
                _CHOOSE,
            )

    def _choose_warning(self, args: list[Any], named: Mapping[str, Any]) -> str:
        """Return a warning if a wrapper that clearly reads positional arguments gets none, or else ""."""
        if self._wrapping.is_unclear:  # The call is as the submitter wrote it, and nothing is known against that.
            return ""
        if self._lacks_parameter_names(args, named):
            return _UNNAMED_WARNING
        if not args and self._could_be_positional(named):
            return _KEYWORDS_WARNING
        return ""

    def _could_be_positional(self, named: Mapping[str, Any]) -> bool:
        """Return whether the function would also accept one of these keyword arguments by position."""
        return any(
            parameter.name in named and parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
            for parameter in self.positional
        )

    def _lacks_parameter_names(self, args: list[Any], named: Mapping[str, Any]) -> bool:
        """Return whether a call has only keywords, and some go to the `**kwargs` of a wrapper without `wraps`."""
        if self.is_wrapped or self.positional or args:
            return False
        keyword_names = {parameter.name for parameter in self.all if parameter.kind is Parameter.KEYWORD_ONLY}
        return not keyword_names.issuperset(named)
