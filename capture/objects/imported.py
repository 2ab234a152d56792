"""Sends an object that the script has imported by its name, so that the worker uses its own object.

Stored jobs refer to `own_or_copy` by name, so do not move it. Jobs that were stored up to 0.10.0 look it up in the
module `pickling`, which must therefore import it under this name.
"""

from contextlib import suppress
from importlib import import_module
from typing import Any

from ..code.statements import MISSING, Key, value_at
from .contents import Contents
from .unpickling import current_namespace

_digests: dict[Key, tuple[bytes, bytes]] = {}  # the latest fingerprint and digest of each imported object


def digest_of_imported(home: Key, fingerprint: bytes, value: Any) -> bytes:
    """Return the digest with which a worker compares its own object. It changes only with `fingerprint`."""
    if _digests.get(home, (b"",))[0] != fingerprint:
        _digests[home] = fingerprint, Contents(home, value, {}).result
    return _digests[home][1]


def version_of_part(home: Key, value: Any) -> bytes:
    """Return bytes that change when a worker replaces a part of a module's value. A whole value needs none."""
    if len(home) <= 2:
        return b""
    return Contents(home, value, {}).result + Contents(home[:2], value_at(home[:2]), {}, is_rough=True).result


def own_or_copy(arguments: tuple[Any, Key, bytes | None, bytes]) -> Any:
    """Return the worker's own version of an object that the script has imported, or else the copy that was sent.

    `arguments` has the copy, the object's key (its module and attribute names), its digest and a version. The copy is
    returned if the worker's object has another digest. If the digest is None, no copy was sent. The version is not used
    here. It only changes the fingerprint of the global, so that the worker looks the object up again.
    """
    copy, key, digest, _ = arguments
    namespace = current_namespace()

    # Without a copy, the worker must have the object: in its module, or among the `orphans`, which are the program's
    # imported objects that their modules do not hold here.
    if digest is None:
        # `import_module` is called only to load the module, so the value that is tested is the result of `value_at`.
        if key not in namespace.orphans and (import_module(key[0]) and value_at(key, True)) is MISSING:
            raise LookupError(f"the call uses {'.'.join(key)}, which the worker lacks")
        return namespace.orphans[key] if key in namespace.orphans else value_at(key)

    # Compare the worker's object with the digest only once.
    if (key, digest) not in namespace.is_equal:
        with suppress(Exception, SystemExit):  # The copy serves if this process cannot import the module.
            import_module(key[0])
        namespace.is_equal[key, digest] = Contents(key, value_at(key), {}).result == digest
    return local_value if namespace.is_equal[key, digest] and (local_value := value_at(key)) is not MISSING else copy
