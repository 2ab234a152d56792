"""Stores the sections [queues.NAME] and [topics.NAME] as this node last applied them, to find edits after a restart."""

import json
import logging
from typing import Final

from ..node.declared_queues import Sections
from ..storage.late_files import LateFiles

FILE_NAME: Final = "declared.json"

logger = logging.getLogger("penstock.daemon")


class AppliedSections:
    """The file in the data directory that has the applied sections."""

    def __init__(self, files: LateFiles) -> None:
        self._files = files
        self._saved: Sections | None = None

    def load(self) -> Sections | None:
        """Return the stored sections, or None if there are none or the file is damaged."""
        path = self._files.directory / FILE_NAME
        try:
            return {name: {**options} for name, options in json.loads(path.read_bytes()).items()}
        except FileNotFoundError:
            return None
        except (ValueError, TypeError, AttributeError) as error:
            logger.warning("%s is damaged (%s), so this start applies no edits of declared queues", path, error)
            return None

    def save(self, sections: Sections) -> None:
        if sections is not self._saved:
            self._saved = sections
            self._files.write(FILE_NAME, json.dumps(sections, sort_keys=True))
