"""Reads the source files of the user's own modules. Pools use that to freeze, compare and reload their code.

It also describes the environment in which that code runs, which every pool reports.

| module | what it does |
|---|---|
| `modules` | finds and reads the user's own modules |
| `frozen` | imports modules from the sources that were read, instead of from their files |
| `autoreload` | tells when IPython has reloaded a module |
| `own_files` | recognizes Penstock's own files in a study |
| `ambient` | reads the time zone and the encoding, on which every call depends |
| `distributions` | finds the installed libraries and their versions |
| `pool_environment` | makes the digests by which programs recognize a pool's settings, variables and libraries |

Start reading at `modules.py`.
"""
