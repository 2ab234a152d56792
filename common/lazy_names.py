"""Lets a package import each of its public names on first use (PEP 562)."""

from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.util import find_spec
from typing import Any


def lazy_names(
    namespace: dict[str, Any], modules: Mapping[str, str]
) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return the functions `__getattr__` and `__dir__` for the package whose globals are `namespace`.

    `modules` maps the relative name of a module to the names that it provides, separated by spaces. The package's own
    submodules are imported on first use, too.
    """
    package = namespace["__name__"]
    # pytest imports the root as a plain module if the checkout has a name such as penstock-main.
    is_package = "__path__" in namespace
    module_by_name = {name: module for module, names in modules.items() for name in names.split()}

    def get(name: str) -> Any:
        """Import a listed name or a submodule of the package, and return it. Raises AttributeError for other names."""
        if name in module_by_name:
            value = getattr(import_module(module_by_name[name], package), name)
        elif is_package and name.isidentifier() and not name.startswith("_") and find_spec(f"{package}.{name}"):
            value = import_module(f".{name}", package)
        else:
            raise AttributeError(f"module {package!r} has no attribute {name!r}", name=name)

        # Python finds the name there next time, and does not call this function again.
        namespace[name] = value
        return value

    return get, lambda: sorted({*namespace, *module_by_name})
