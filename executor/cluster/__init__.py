"""The processes behind `Executor.cluster`.

On a login node, the *provider* watches the queue, and requests batch jobs while calls are waiting. In each batch job, a
*lead* starts a pool on every node, and these pools connect to the program's private broker. If the program already runs
in a batch job, the provider is the lead of that job, and requests nothing.

| module | runs | purpose |
|---|---|---|
| `run.py` | everywhere | the directory with the keys and settings of one run |
| `node_setup.py` | in the program | reads the commands of `setup` without running them |
| `provider.py` | beside the program | requests and cancels allocations, and tells the program what goes wrong |
| `decisions.py` | beside the program | decides which allocations to request and to cancel |
| `left_over.py` | beside the program | cancels all allocations, including those of a killed run |
| `setup.py` | in each batch job | applies the commands of `setup` |
| `lead.py` | once in each batch job | starts the pools on the job's nodes |
| `node_pool.py` | on each node | runs one pool, and ends it when the program has gone |
"""
