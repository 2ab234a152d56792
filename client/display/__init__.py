"""The display of progress that the command line and `progress=True` share, and the lines that it consists of."""
