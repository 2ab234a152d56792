"""Describes a Python program so that another process can run it or recognize it. Nothing here talks to a broker.

| part | what it describes |
|---|---|
| `inputs/` | the files, variables and libraries that a call has used, and whether they have changed |
| `fingerprint.py` | all code and values on which a function depends |
| `declarations.py` | the annotations, docstrings and other details of classes that count in a fingerprint |
| `state/` | what the program has changed in its modules and libraries: globals, settings and seeds |
| `objects/` | functions, classes and arguments, as pickles and as digests |
| `code/` | the script's statements, and the bundle in which the program's modules travel |

To send a call, `code/` bundles the program's modules, `objects/` pickles the function and its arguments, and `state/`
adds what the program has changed in those modules. To recognize the call in a later run, `fingerprint.py` digests its
code and its arguments, and `inputs/` checks what the call has read while it ran.

The digests are the ids of stored results, so a digest that changes makes users compute those results again.

Start reading at `code/bundle.py`, and then `objects/pickling.py`.
"""
