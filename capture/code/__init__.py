"""The code of a program.

| module | what it does |
|---|---|
| `modules` | finds and reads the program's own modules |
| `surroundings` | reads the rest of a bundle: variables, files, the script and the versions of libraries |
| `bundle` | defines the format of a bundle |
| `frozen` | imports modules from the sources that were read, instead of from their files |
| `statements` | reads what the statements of the script have done to imported modules |
| `autoreload` | tells when IPython has reloaded a module |
| `variables` | computes the digests of environment variables |
| `own_files` | recognizes Penstock's own files in a study |
| `constants` | recognizes functions that need not be pickled again |
| `hints` | finds the globals that annotations name in strings |
"""
