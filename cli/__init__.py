"""The `penstock` command line.

`main` finds the subcommand, runs it, and turns errors into exit codes. The commands are in `commands`, `jobs`, `bench`
and `demo`. `local` starts brokers on this machine, and `common` holds the shared options, output and exit codes.

Start reading at `main.py`.
"""
