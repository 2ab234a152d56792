"""Turns a program's objects into pickles, which workers load, and into digests, which show whether they have changed.

The program pickles a call with `pickling`, and the worker loads it with `unpickling`. The worker pickles the result
with keys in place of the program's classes, and `namesakes` finds these classes again.

| module | what it does |
|---|---|
| `pickling`, `unpickling` | pickle a call so that the program's globals behave as in a process of its own |
| `reducers`, `definitions`, `classes` | send the definitions that cloudpickle cannot send, or sends incompletely |
| `bytecode`, `old_bytecode` | label bytecode with its Python, and never load the bytecode of another Python |
| `imported` | sends the objects that the script has imported by their names |
| `generators` | gives each worker its own seed for a global generator that has none |
| `digests` | computes digests of data that are the same in every process |
| `contents` | computes the digest of a module's value, and finds the parts of it that cannot travel |
| `namesakes` | finds this program's classes for a result that another program has computed |
"""
