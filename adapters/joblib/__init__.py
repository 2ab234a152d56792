"""joblib on Penstock, and so scikit-learn: `import penstock.adapters.joblib` adds the backend "penstock".

    with joblib.parallel_config(backend="penstock", endpoint="tcp://host:7470"):
        GridSearchCV(SVC(), grid).fit(X, y)

joblib has no entry points for backends, so a program has to import this module.
"""

from joblib import register_parallel_backend

from .backend import PenstockBackend as PenstockBackend

register_parallel_backend("penstock", PenstockBackend)
