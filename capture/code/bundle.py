"""The bundle format: an immutable snapshot of a program, which a worker process loads before running its jobs."""

from hashlib import sha256
from typing import Any, Final, NamedTuple

import msgpack

from ...common.errors import InvalidArgument
from ...sources.modules import Source, Sources, version_of
from .syntax import digest_syntax

BUNDLE_BYTES_MAX: Final = 256 << 20


class Bundle(NamedTuple):
    """A snapshot of a program's modules, and of everything else that its jobs need, such as files and variables.

    All paths are absolute paths on the host that submits the jobs.
    """

    modules: Sources
    directory: str = ""  # the working directory
    inode: int = 0  # the working directory's inode
    path: tuple[str, ...] = ()  # the program's own directories in `sys.path`
    needed: tuple[str, ...] = ()  # the top-level modules that the submitted calls refer to
    script: Source | None = None  # only the script's functions and classes, for tracebacks
    # the (name, version) pairs of the libraries that the program has imported
    libraries: tuple[tuple[str, str], ...] = ()
    log_level: int = 0  # the level of the program's root logger
    is_isolated: bool = False  # if true, jobs run in the program's directory, without the pool's tasks module
    only_for: str = ""  # the submitting program's id if it wants worker processes of its own, and otherwise ""
    variables: tuple[tuple[str, str], ...] = ()
    argv: tuple[str, ...] = ()  # the program's `sys.argv`, which only the stored bundles of earlier releases have
    files: tuple[tuple[str, bytes], ...] = ()  # (path, contents) pairs
    initializer: bytes = b""  # the executor's initializer, as a packed call
    variables_file: str = ""  # a temporary JSON file that has `variables`, so that a study does not store them
    is_local: bool = False  # true for the pool of `Executor.local`
    generation: int = 0  # a number that the program raises to get new worker processes
    disk: tuple[Any, ...] = ()  # the result of `identify_disk` for the working directory, if the bundle has it
    output_files: tuple[str, ...] = ()  # the names of the files that the program has open for writing
    syntax: tuple[tuple[str, str], ...] = ()  # each module's name and `digest_syntax`, if the bundle lacks the sources

    @property
    def version(self) -> str:
        texts = {name: source.text for name, source in self.modules.items()}
        return version_of(texts if self.script is None else {**texts, "__main__": self.script.text})

    def pack(self) -> bytes:
        fields = {**self._asdict(), "modules": dict(sorted(self.modules.items()))}
        data: bytes = msgpack.packb(fields, unicode_errors="surrogateescape")
        return data

    @classmethod
    def unpack(cls, data: bytes) -> Bundle:
        """Decode a bundle, ignoring fields that later releases have added.

        Raises InvalidArgument if it is malformed.
        """
        try:
            fields: dict[str, Any] = msgpack.unpackb(data, use_list=False, unicode_errors="surrogateescape")
            fields["modules"] = {name: Source(*source) for name, source in fields["modules"].items()}
            fields["script"] = fields.get("script") and Source(*fields["script"])
            return cls(**{name: value for name, value in fields.items() if name in cls._fields})
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise InvalidArgument(f"the bundle of this job is malformed: {error!r}", "submit the job again") from error


def digest_of(data: bytes | bytearray | memoryview) -> str:
    """Return a hash of `data`. Bundles and large values are stored under their hashes."""
    return sha256(data).hexdigest()[:32]


def only_digests(bundle: Bundle) -> Bundle:
    """Return a bundle that has the hash of each module instead of its source code.

    A pool can use the hashes to check its own files, and the code is not disclosed.
    """
    digests = {name: Source("", digest_of(source.text).encode()) for name, source in bundle.modules.items()}
    return Bundle(
        digests,
        directory=bundle.directory,
        inode=bundle.inode,
        disk=bundle.disk,
        output_files=bundle.output_files,
        syntax=tuple((name, digest_syntax(source.text)) for name, source in sorted(bundle.modules.items())),
    )
