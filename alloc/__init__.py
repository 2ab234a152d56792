"""Allocators, which request nodes from Slurm or PBS when jobs are waiting and release them when there is no work.

An **allocator** describes how to request nodes. An **allocation** is one batch job that runs pools for an allocator.
The **agent** is the process that submits and cancels allocations. It keeps all its state in a table in the broker, so
it can die at any moment and another agent can continue. Slurm and PBS are called **batch managers**.

| module | purpose |
|---|---|
| `agent.py` | the agent's loop, which talks to the broker and the batch manager |
| `records.py` | the rows of the table |
| `decisions.py` | decides whether to submit, cancel or wait |
| `learned.py` | what past allocations have shown about failures, nodes and jobs |
| `reasons.py` | explains why there are not more nodes |
| `demand.py` | finds the jobs that fit into an allocation, and how many nodes they justify |
| `allocator.py`, `allocation.py` | an allocator's settings, and the states of an allocation |
| `script.py`, `credentials.py` | the batch script, and the variables that its pools use to reach the broker |
| `check.py` | tests an allocator with one allocation |
| `slurm.py`, `pbs.py` | the batch managers; `manager.py` defines the interface, and `managers.py` lists them |

Start reading at `agent.py`. `decisions.py`, `reasons.py`, `demand.py` and `allocation.py` use no
clock, socket or process. They get everything as arguments, so tests can simulate years in seconds.
"""
