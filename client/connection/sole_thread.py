"""Tells whether the application can run while one of its threads is blocked in a call."""

import signal
import sys
import threading

from zmq.utils.garbage import GarbageCollectorThread


def is_sole_thread(harmless_name: str) -> bool:
    """Return whether none of the application's code can run while the calling thread is blocked.

    Threads that are called `harmless_name` do not count.
    """
    if "greenlet" in sys.modules:  # With gevent or eventlet, a blocking call lets other code run in the same thread.
        return False
    signal_handlers = map(signal.getsignal, signal.valid_signals())
    if any(callable(handler) and handler is not signal.default_int_handler for handler in signal_handlers):
        return False

    harmless = {
        thread.ident
        for thread in threading.enumerate()
        if thread.name == harmless_name or isinstance(thread, GarbageCollectorThread)
    }
    # Unlike `enumerate`, this also finds the threads that libraries such as Qt have started.
    return sys._current_frames().keys() - harmless == {threading.get_ident()}
