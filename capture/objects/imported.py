"""Sends an object that the script has imported by its name, so that the worker uses its own object.

Stored jobs refer to `own_or_copy` by name, so do not move it. Jobs that were stored up to 0.10.0 look it up in the
module `pickling`, which must therefore import it under this name.
"""

from contextlib import suppress
from importlib import import_module
from typing import Any

from ..code.keys import MISSING, Key, value_at
from .contents import Contents
from .unpickling import current_namespace

_digests: dict[Key, tuple[bytes, bytes]] = {}  # the latest fingerprint and digest of each imported object


def digest_of_imported(home: Key, fingerprint: bytes, value: Any) -> bytes:
    """Return the digest with which a worker compares its own object. It changes only with `fingerprint`."""
    cached_fingerprint, digest = _digests.get(home, (b"", b""))
    if cached_fingerprint != fingerprint:
        digest = Contents(home, value, {}).result
        _digests[home] = fingerprint, digest
    return digest


def version_of_part(home: Key, value: Any) -> bytes:
    """Return bytes that change when a worker replaces a part of a module's value. A whole value needs none."""
    if len(home) <= 2:  # The key has only a module and the name of a global.
        return b""

    part_digest = Contents(home, value, {}).result
    global_key = home[:2]
    return part_digest + Contents(global_key, value_at(global_key), {}, is_rough=True).result


def own_or_copy(arguments: tuple[Any, Key, bytes | None, bytes]) -> Any:
    """Return the worker's own version of an object that the script has imported, or else the copy that was sent.

    `arguments` has the copy, the object's key (its module and attribute names), its digest and a version. The copy is
    returned if the worker's object has another digest. If the digest is None, no copy was sent. The version is not used
    here. It only changes the fingerprint of the global, so that the worker looks the object up again.
    """
    copy, key, digest, _ = arguments
    if digest is None:
        return _find_own_object(key)

    # Compare the worker's object with the digest only once.
    namespace = current_namespace()
    if (key, digest) not in namespace.is_equal:
        with suppress(Exception, SystemExit):  # The copy serves if this process cannot import the module.
            import_module(key[0])
        namespace.is_equal[key, digest] = Contents(key, value_at(key), {}).result == digest

    if namespace.is_equal[key, digest] and (local_value := value_at(key)) is not MISSING:
        return local_value
    return copy


def _find_own_object(key: Key) -> Any:
    """Return the worker's object with this key. Raises LookupError if the worker has none."""
    orphans = current_namespace().orphans  # the program's imported objects that their modules do not hold here
    if key not in orphans:
        import_module(key[0])
        if value_at(key, fills_caches=True) is MISSING:
            raise LookupError(f"the call uses {'.'.join(key)}, which the worker lacks")
    return orphans[key] if key in orphans else value_at(key)
