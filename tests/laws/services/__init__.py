"""The laws for services: a program that receives, sends and acknowledges loses nothing and keeps the order.

`plan.py` draws a program, `service.py` is its code, and `run.py` plays it in the application simulator. `history.py`
holds what was sent and what arrived, and `laws.py` judges that. `bugs.py` has a bug for each law to find.
"""
