"""Plays the applications of users in a world of faults: `penstock simulate`.

`simulate.py` looks for a seed that fails; `world.py` plays one seed. Start reading there.
"""
