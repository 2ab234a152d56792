"""The code that a program sends along with its jobs.

| module | what it does |
|---|---|
| `modules` | finds and reads the program's own modules |
| `surroundings` | reads the rest of a bundle: variables, files, the script and the versions of libraries |
| `bundle`, `rows` | define the format of a bundle, and the table rows in which it is stored |
| `program` | keeps one submitter's bundle up to date |
| `calls`, `shared_values` | turn an executor's call into a job, and store large values once |
| `pickling`, `unpickling` | pickle a call so that the program's globals behave as in a process of its own |
| `state` | gives workers what the program has changed in its modules and libraries |
| `imported` | sends the objects that the script has imported by their names |
| `statements` | reads what the statements of the script have done to imported modules |
| `digests` | computes digests of data that are the same in every process |
| `constants` | recognizes functions that need not be pickled again |
| `local_broker`, `study` | start the private broker of `Executor.local`, and lock the directory that keeps its data |
"""
