"""The state of a program: what it has changed in its modules since they were imported, and its settings.

A worker imports the modules afresh. So the program describes each value that its calls can reach by a digest, and the
worker compares these digests with its own values. A private worker then takes the values that differ, and a shared
worker fails the call. If the script has configured a library in a way that no worker would repeat, the call is refused
before it is sent.

| module | what it does |
|---|---|
| `reach` | finds the values that some functions can reach |
| `evaluators` | finds out whether a function may evaluate annotations |
| `settings` | reads and restores the settings of Python and of common libraries |
| `loggers` | does the same for the configuration of logging |
| `libraries` | lists what the script has done to libraries, including those settings |
| `unrepeated` | refuses a call, or warns, if the script has statements that this list misses |
| `imports` | runs a function as soon as a module has been imported |
| `seeds` | finds out which global generators of random numbers the program has seeded |
| `draws` | notices the calls that draw from these generators |
| `rank_analysis` | finds what a module derives from an MPI communicator |
| `ranks` | uses that analysis to decide which globals the ranks keep, and checks MPI calls |
| `packing` | pickles one value, without the parts that a worker has itself |
| `sending` | keeps the description of the state up to date, and stores it where workers find it |
| `receiving`, `merging` | compare the description with a worker's values, and update these in place |
| `steady_parts` | finds what counts in place of a global that varies between processes |
| `pool_values`, `comparing` | choose the values that a shared pool compares, and compare them there |
| `output_files` | keeps a worker's imports from emptying the program's output files |
"""
