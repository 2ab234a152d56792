"""What a worker needs only for a shipped program: for a job that has a bundle, a pickle or a record of its inputs.

The rest of `compute/` reaches this directory only through `ProgramSupport`, which `calls/shipped_programs.py` imports
when the first such job arrives. That job takes these steps:

1. `bundles.py` switches the process to the program's modules, directory and variables.
2. `programs.py` gives it the program's state (`program_state.py`), runs the initializer, and unpickles the call.
   `listed_values.py` and `value_cache.py` fetch its large arguments.
3. `differences.py` fails the call if this worker has other globals, or other modules (`own_code.py`), than the program.
4. `call_watch.py` surrounds the call. It records the inputs (`call_record.py`), and notices wrong files
   (`relative_paths.py`), lost files (`lost_files.py`), inputs that were not sent (`unsent_inputs.py`) and copied random
   number generators (`copied_generators.py`, `reseeding.py`), as well as cached random data that differs between
   workers (`cached_draws.py`).

A worker is replaced before it serves another program if it may hold old data (`unchecked.py`).

Start reading at `support.py`.
"""
