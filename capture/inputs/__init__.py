"""Records what a call depends on besides its arguments and its code, so that its result is reused only while it holds.

1. While the call runs in a worker, the `Observer` adds each file and variable that it uses to its `Footprint`.
2. When the call ends, the `Recorder` adds the libraries and the inputs that the call inherits, and packs a `Record`.
3. When a later program finds the result, `InputCheck` compares that record with the present files and variables.

| module | what it does |
|---|---|
| `origins` | decides whether code or a file belongs to the user, a library, the system or Penstock |
| `observer` | turns audit events, calls of `os.stat` and reads of `os.environ` into notes |
| `entries` | shows the calls of `DirEntry.stat` to the observer |
| `user_calls` | shows the observer the calls without an audit event, such as those that read the date |
| `children`, `connections`, `open_outputs` | keep track of the processes, sockets and outputs that outlast a call |
| `commands` | finds the files and variables that a subprocess may use |
| `command_imports` | finds the user's modules that a subprocess may import |
| `command_files` | builds the record of a command of `job run --resume`, which no observer sees |
| `command_search`, `shell_words`, `computed_names` | find the paths that such a command and its scripts name |
| `command_directories`, `trees` | describe the directories and glob patterns among these paths |
| `footprint` | collects the notes of one call |
| `objects` | searches the user's objects for paths and libraries, and notices when they change |
| `libraries` | finds the distributions and the compiled code behind modules |
| `recorder` | keeps what later calls inherit, and builds each call's record |
| `record` | defines the format of that record |
| `unchecked` | names what cannot be checked, such as a server, and what the user can declare |
| `checks` | checks whether the recorded inputs have changed |
| `shared_pools` | checks whether a queue's pools still have the recorded variables, libraries and settings |
| `declared_files` | keeps the digests of the files that a study declares |
"""
