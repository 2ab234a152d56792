"""Describes a Python program so that another process can run it or recognize it. Nothing here talks to a broker.

| part | what it describes |
|---|---|
| `inputs/` | the files, variables and libraries that a call has used, and whether they have changed |
| `fingerprint.py` | all code and values on which a function depends |
| `state/` | what the program has changed in its modules and libraries: globals, settings and seeds |
| `objects/` | functions, classes and arguments, as pickles and as digests |
| `code/` | the script's statements, and the bundle in which the program's modules travel |

Start reading at `code/bundle.py`, and then `objects/pickling.py`.
"""
