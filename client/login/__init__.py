"""How a client finds its broker and authenticates.

| module | what it does |
|---|---|
| `keys` | chooses the key and the endpoints of a connection, and logs in with a password |
| `contexts` | stores this user's logins in contexts.toml |
| `discovery` | finds a broker whose nodes have moved |
| `far_address` | fetches the address of a broker that is reachable only through SSH |
| `starting_pools` | tells clients that a pool on this machine is about to create its queues |
| `coming_daemon` | refuses to connect to a broker that this process has not started yet |

This package may import the sibling packages `connection` and `session`.
"""
