"""Reuse: a call with the same arguments and the same code takes the result of an earlier job.

Such a job has a fingerprint of the call as its deduplication id, so the broker can find it again.

| module | what it does |
|---|---|
| `stored` | looks up the jobs with given fingerprints, and submits the missing jobs |
| `last_run` | finds out what has changed since the last run of a function |
| `reports` | tells the user how many calls were reused, and why the others were not |
| `tasks` | computes the ids for the jobs of a task |
"""
