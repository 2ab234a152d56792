"""The broker, which runs as a single node or as one node of a replicated cluster.

The packages form layers, and each package imports only from the layers below it. From top to bottom they are:
`offline`, `daemon` (the process and its main loop), `replication`, `storage` (the disk), `node` (one turn of the loop),
`requests`, `commands`, `state`, `tables`, `queues` and `rows`.

Start reading at `node/node.py`.
"""
