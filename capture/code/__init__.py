"""The code of a program, beyond its modules, which `sources/` reads.

It has two jobs. `bundle` and `surroundings` describe what travels to a pool with the modules. The other modules answer
questions about the script, which no worker runs: `script` gets its source, `facts` reads the syntax, and `statements`
looks up the names in the running program.

| module | what it does |
|---|---|
| `surroundings` | reads the rest of a bundle: variables, files, the script and the versions of libraries |
| `bundle` | defines the format of a bundle |
| `syntax` | computes the digest by which a pool recognizes its own copy of a module |
| `keys` | looks up a value by its path from a module |
| `script` | returns the source of the script or notebook, and takes syntax trees apart |
| `facts` | finds the imports, assignments and calls of setters in that source |
| `statements` | tells what these have done to imported modules |
| `executed_calls` | lists the calls that the script has made only for their effects |
| `variables` | computes the digests of environment variables |
| `constants` | recognizes functions that need not be pickled again |
| `hints` | finds the globals that annotations name in strings |
"""
