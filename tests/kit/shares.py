"""Reads the frame of an MPI batch without MPI."""

from itertools import accumulate, pairwise

from penstock.compute.protocol.frames import unpack_jobs
from penstock.compute.protocol.shares import unpack_shares


def read_shares(frame):
    """Return the jobs of each rank."""
    _, sizes, packed = unpack_shares(frame.view)
    return [unpack_jobs(packed[start:end]) for start, end in pairwise([0, *accumulate(sizes)])]
