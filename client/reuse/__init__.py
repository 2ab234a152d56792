"""Reuse: a call with the same arguments and the same code takes the result of an earlier job.

Such a job has a fingerprint of the call as its deduplication id, so the broker can find it again.

| module | what it does |
|---|---|
| `options` | checks the options `reuse` and `version` |
| `code` | finds everything that a function depends on, and computes a digest of each part |
| `stored` | looks up the jobs with given fingerprints, and submits the missing jobs |
| `earlier` | finds the results that Penstock 0.4.0 has stored |
| `samples` | numbers the equal calls of an executor, so that each has its own result |
| `inputs` | describes the files, variables and libraries that a worker has recorded for a call |
| `input_checks` | checks whether those inputs have changed |
| `declared_files` | keeps the digests of the files that a study declares |
| `reports` | tells the user how many calls were reused, and why the others were not |
| `tasks`, `executors` | compute the ids for the jobs of a task, and for the calls of an executor |
| `calls` | turns an executor's calls into futures |
"""
