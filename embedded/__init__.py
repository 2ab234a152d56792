"""A broker in a thread of this process, for tests and for reading backups and studies.

`NodeThread` runs real nodes (`nodes.py`) on disks in memory (`memory_disk.py`), with a clock that its owner controls.
Each node answers on a socket (`client_socket.py`). `read_only_broker.py` puts such a disk over stored data
(`layered_disk.py`), so that reading it changes nothing.

Start reading at `node_thread.py`.
"""
