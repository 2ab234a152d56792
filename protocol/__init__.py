"""What clients and brokers agree on: operations, options, headers and encodings.

* Requests: `operations`, `message_options` and `queue_options`, with `kinds`, `limits`, `headers` and `job_status`.
* Encodings: `wire` and `received` for frames, and `values`, `arrays` and `large_values` for arguments and results.
* Users: `access` defines their rights, and `users/` has tokens, passwords and audit records.

Start reading at `operations.py`.
"""
