# This module has moved, and the stub shows its old path to type checkers. See common/moved.py.
from penstock.protocol.users import *  # noqa: F403
