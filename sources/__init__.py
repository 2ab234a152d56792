"""Reads the source files of the user's own modules. Pools use that to freeze, compare and reload their code.

| module | what it does |
|---|---|
| `modules` | finds and reads the user's own modules |
| `frozen` | imports modules from the sources that were read, instead of from their files |
| `autoreload` | tells when IPython has reloaded a module |
| `own_files` | recognizes Penstock's own files in a study |

Start reading at `modules.py`.
"""
