"""The current settings, the values derived from them, and reloading on SIGHUP."""

import logging
from dataclasses import replace
from zoneinfo import ZoneInfo

from ...common.errors import InvalidArgument
from ..config import Config, compare_settings
from ..config_file import load
from ..node.declared_queues import DeclaredQueues, Sections
from ..node.turn_context import Limits

# A network frame may exceed `max_message` by this much, so that a client that sends too much gets a TooLarge error
# instead of being disconnected.
FRAME_SLACK_BYTES = 1 << 20
logger = logging.getLogger("penstock.daemon")


class Settings:
    """The settings currently in effect. `source` is the configuration file that `reload` reads."""

    def __init__(self, config: Config, source: str | None) -> None:
        self.config = config
        self.source = source
        self._startup_file_config = self._latest_file_config = load(source) if source is not None else config

    @property
    def limits(self) -> Limits:
        """The limits for the node, derived from the configuration."""
        storage = self.config.storage
        return Limits(
            **vars(self.config.limits),
            max_message=storage.max_message_bytes,
            max_value=storage.value_limits[0],
            max_body=storage.value_limits[1],
            # With a small map_size, the log retained for replicas would use up the space that a purge has freed.
            retain_bytes=min(Limits.retain_bytes, storage.map_size_bytes // 16),
        )

    def declare_queues(self, applied: Sections | None, is_primary: bool) -> DeclaredQueues:
        """Return the declared queues and topics. `applied` has their sections as this node last applied them."""
        commands = (*self.config.queues.commands, *self.config.topics.commands)
        return DeclaredQueues(commands, self.config.has_users, applied, is_primary)

    @property
    def frame_max(self) -> int:
        """The size of the largest frame that the node accepts, in bytes."""
        return self.config.storage.max_message_bytes + FRAME_SLACK_BYTES

    @property
    def turn_bytes_max(self) -> int:
        """The most bytes that one iteration of the main loop can receive and write.

        This is `heard_bytes` plus one full frame, because the last request may start just below that limit.
        """
        return self.config.limits.heard_bytes + self.frame_max

    def reload(self) -> bool:
        """Reload the configuration file, and return whether that succeeded.

        Reloadable settings are applied, and settings that need a restart are logged. A file with an error changes
        nothing. The time zone cache is cleared too, so that time zone rules are read again when needed.
        """
        ZoneInfo.clear_cache()
        if self.source is None:
            logger.warning("reload: there is no configuration file to read")
            return False

        try:
            new_config = load(self.source)
        except InvalidArgument as error:
            logger.error("reload: refused, nothing was changed: %s", error)
            return False

        # Compare file with file, because command-line overrides are not changes. A restart is needed for every
        # difference from the file that the broker started with, even if an earlier reload has already logged it.
        applied, _ = compare_settings(self._latest_file_config, new_config)
        _, restart = compare_settings(self._startup_file_config, new_config)
        self._latest_file_config = new_config
        self.config = replace(self.config, limits=new_config.limits, queues=new_config.queues, topics=new_config.topics)
        logging.getLogger("penstock").setLevel(new_config.node.log_level.upper())
        logger.info("reload: applied=%s needs_restart=%s", ",".join(applied) or "-", ",".join(restart) or "-")
        return True
