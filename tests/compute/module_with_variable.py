"""A module that sets a variable when it is imported, and needs it later."""

import os

os.environ["PENSTOCK_OF_MODULE"] = "kept"
