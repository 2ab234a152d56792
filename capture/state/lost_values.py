"""A placeholder for a value that the script has assigned, but that cannot be sent to a worker."""

from typing import Any, Final, NoReturn

from ...common.errors import InvalidArgument

# The latest refusal since a call has last been checked. The call fails even if it has caught that exception.
_refusals: Final[list[InvalidArgument]] = []


def pop_refusal() -> InvalidArgument | None:
    """Return and forget the error for a use of a `LostValue`, if there has been one."""
    return _refusals.pop() if _refusals else None


class LostValue:
    """Fails the calls that use it, which would otherwise compute with the value that the script has replaced."""

    def __init__(self, name: str, reason: str) -> None:
        self.__problem = f"the call uses {name}, which the script has set, but the workers cannot get it: {reason}"

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):  # Pickling and introspection look for such names without using the value.
            raise AttributeError(name)
        self.__refuse()

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            self.__refuse()
        super().__setattr__(name, value)

    def __refuse(self, *args: Any, **kwargs: Any) -> NoReturn:
        _refusals[:] = [InvalidArgument(self.__problem, "set it in a function that you pass as initializer=")]
        raise _refusals[0]

    __bool__ = __call__ = __contains__ = __enter__ = __exit__ = __iter__ = __len__ = __next__ = __str__ = __refuse
    __getitem__ = __setitem__ = __refuse
