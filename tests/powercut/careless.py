"""A broker that does not sync its "data", its "journal", or the "names" of its files:
`python -m powercut.careless WHAT ARGUMENTS`."""

import sys
from typing import Any

import lmdb

from penstock.broker.storage import journal_file, store
from penstock.cli.main import main
from penstock.common import durable_file

open_data = lmdb.open


def open_without_sync(*arguments: Any, **options: Any) -> Any:
    return open_data(*arguments, **options | {"sync": False, "metasync": False})


if __name__ == "__main__":
    if sys.argv[1] == "data":
        lmdb.open = open_without_sync
    elif sys.argv[1] == "journal":
        journal_file.JournalFile.sync = lambda file: None
    else:
        durable_file.sync_folder = store.sync_folder = journal_file.sync_folder = lambda folder: None
    main(sys.argv[2:])
