"""Keeps the old paths of moved modules working, for stored pickles and for the ids of stored results.

Importing an old path gives the same module object as the new path, so a stored pickle still loads. In the other
direction, whatever can appear in a fingerprint keeps its old path as its *stored name*, so stored results are still
reused. See docs/internals/decisions/0046-promises.md.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType
from typing import Final

# The modules that have moved since release 0.5.0: first by their old and new package, and then those with a new name.
_MOVED: Final = {
    ("cli", "executor"): "cluster",
    ("cli.cluster", "executor.cluster"): "lead left_over node_pool provider run setup",
    ("client", "executor"): "executor",
    ("client.code", "capture"): "state",
    ("client.code", "capture.code"): "bundle constants statements surroundings variables",
    ("client.code", "capture.objects"): "definitions digests imported pickling reducers unpickling",
    ("client.code", "executor"): "blocks calls map_progress map_results shared_values stages study",
    ("client.code", "executor.cluster"): "node_setup",
    ("client.code", "sources"): "autoreload modules",
    ("client.code.state", "capture.objects"): "contents",
    ("client.code.state", "capture.state"): (
        "imports libraries loggers merging packing ranks reach receiving seeds sending settings"
    ),
    ("client.jobs", "capture.objects"): "namesakes",
    ("client.jobs", "executor.futures"): "crashes futures loading printed spent",
    ("client.reuse", "capture.inputs"): "declared_files",
    ("client.reuse", "executor.reuse"): "calls samples",
    ("compute", "capture"): "inputs",
    ("compute.inputs", "capture.inputs"): "commands footprint libraries objects observer origins recorder",
    ("compute.tasks", "compute.calls"): "blocks command_output commands functions import_faults parent_values",
    ("compute.tasks", "compute.loading"): "import_watch pool_code task_module task_packages",
    ("compute.tasks", "compute.programs"): "bundles listed_values program_state programs recorded_calls reuse_check",
    ("compute.tasks", "sources"): "frozen",
    ("peers", "common"): "durable_file errors installation lazy_names stderr_log system units",
    ("peers", "protocol"): (
        "access arrays bundles headers job_needs job_status kinds large_values limits log_lines message_options "
        "notices operations option_hints queue_options received reuse runs users values version wire"
    ),
    ("peers.system", "common.system"): "darwin linux windows",
    ("peers.texts", "common.spreadsheets"): "csv_rows numerals table_file workbook",
    ("peers.texts", "common.text"): "decoding endpoints moments secret_files settings_files ssh_addresses",
    ("peers.transport", "common.sockets"): (
        "curve host_search kernel_socket listening machine monitor open_files shared_context sockets"
    ),
    ("peers.users", "protocol.users"): "addresses audit passwords",
}
_RENAMED: Final = {
    "alloc.for_programs": "executor.cluster.decisions",
    "broker.storage.file_system": "common.system.file_system",
    "cli.local.private_pool": "executor.local.process",
    "client.code.cluster": "executor.cluster_settings",
    "client.code.local_broker": "executor.local.broker",
    "client.code.private_lifetime": "executor.local.lifetime",
    "client.reuse.code": "capture.fingerprint",
    "client.reuse.executors": "executor.reuse.reuser",
    "client.reuse.input_checks": "capture.inputs.checks",
    "client.reuse.inputs": "capture.inputs.record",
    "compute.process.audit": "common.audit_hook",
    "compute.tasks.wrapper_code": "compute.tasks.wrappers.bytecode",
    "compute.tasks.wrapper_flow": "compute.tasks.wrappers.flow",
    "peers.texts": "common.text",
    "peers.texts.plain_values": "common.text.json_values",
    "peers.texts.spreadsheet": "common.spreadsheets.csv_writer",
}

NEW_NAMES: Final = {
    f"penstock.{old}.{name}": f"penstock.{new}.{name}" for (old, new), names in _MOVED.items() for name in names.split()
} | {f"penstock.{old}": f"penstock.{new}" for old, new in _RENAMED.items()}
_OLD_NAMES: Final = {new: old for old, new in NEW_NAMES.items()}


def get_stored_name(module: str) -> str:
    """Return the name that stands for a module in fingerprints."""
    return _OLD_NAMES.get(module, module)


def keep_stored_names(module: str) -> None:
    """Give the classes, functions and methods of a moved module their old `__module__`. Call this in its last line.

    A fingerprint has the `__module__` of each class that a call uses. So a module needs this if users can import or
    receive one of its classes.
    """
    old_name = _OLD_NAMES[module]
    sys.modules[old_name] = sys.modules[module]  # An import of the old path would load the old package, too.

    # Visit the module's globals, and then the members of each class and function that the module defines.
    values = [*vars(sys.modules[module]).values()]
    for value in values:  # The loop also visits the members that it appends.
        if isinstance(value, classmethod | staticmethod):
            values.append(value.__func__)
        elif isinstance(value, type | FunctionType) and value.__module__ == module:
            members = dict(vars(value))
            value.__module__ = old_name
            values += members.values()
            if line := members.get("__firstlineno__"):  # Python has just deleted it, but `inspect` needs it.
                setattr(value, "__firstlineno__", line)  # noqa: B010


class _OldPaths:
    """The finder and loader of the old paths."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in NEW_NAMES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = import_module(NEW_NAMES[spec.name])
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the module's own spec, which the import system has replaced with the spec of the old path."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state


# `import penstock` runs this. Python's own finder must come later, or it would load a moved package's modules again.
sys.meta_path.insert(0, _OldPaths())
