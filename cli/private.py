"""Re-exports `PrivateDaemon`, because tests written for the first release import it from this module."""

from .local.private_daemon import PrivateDaemon

__all__ = ["PrivateDaemon"]
