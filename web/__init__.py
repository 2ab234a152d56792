"""The HTTP API and the web console, served by `penstock web`.

The web server is a separate process and an ordinary client of the broker. It keeps no state, and has only the rights of
its callers. `api` serves programs and `console` serves people. Both get the caller's broker connection from `access`.

Start reading at `app.py`.
"""
