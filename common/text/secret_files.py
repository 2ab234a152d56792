"""Checks the permissions of files that hold a secret key or a token."""

import os


def mode_if_open(status: os.stat_result) -> str | None:
    """Return the file's octal mode if users other than its owner can access it, or None if it is private.

    A file that root owns may be readable by its group, because that is how Kubernetes mounts secrets (`fsGroup`) for a
    non-root process. On Windows this always returns None, because the mode has no meaning there and user directories
    are private.
    """
    if not hasattr(os, "getuid"):
        return None
    # 0o077 is any access by the group or by others. 0o037 is the same, except reading by the group.
    forbidden_bits = 0o037 if status.st_uid == 0 else 0o077
    return f"{status.st_mode & 0o777:04o}" if status.st_mode & forbidden_bits else None
