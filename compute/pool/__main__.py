"""The entry point of a pool that Penstock itself starts (see `pool_command`)."""

import sys

from ...common.own_main import run_main
from .pool import main

if __name__ == "__main__":
    sys.exit(run_main(main))
