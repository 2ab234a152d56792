"""The code of a program, beyond its modules, which `sources/` reads.

| module | what it does |
|---|---|
| `surroundings` | reads the rest of a bundle: variables, files, the script and the versions of libraries |
| `bundle` | defines the format of a bundle |
| `statements` | reads what the statements of the script have done to imported modules |
| `variables` | computes the digests of environment variables |
| `constants` | recognizes functions that need not be pickled again |
| `hints` | finds the globals that annotations name in strings |
"""
