# Releases up to 0.5.0 have exported these names from `penstock.client`, which must not import the executor.
from penstock.executor.executor import Executor as Executor
from penstock.executor.futures.futures import JobFuture as JobFuture
