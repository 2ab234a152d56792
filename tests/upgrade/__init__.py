"""Earlier releases and today's code work together: their data, their nodes, and the way back.

`old_release.py` has the code of each release. `keep.py` made the data directories beside it, and `keep_study.py` made
the study directories. Run both for each new release.
"""
