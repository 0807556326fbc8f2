"""Tells a test's own threads from those that the clients of earlier tests start meanwhile."""

import threading


def watch_own_threads(monkeypatch):
    """Return a function that lists the test's own live threads.

    A thread is the test's own if the caller starts it from now on, or if another own thread does.
    """
    caller, started = threading.current_thread(), []
    start = threading.Thread.start

    def note_and_start(thread):
        if threading.current_thread() in (caller, *started):
            started.append(thread)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", note_and_start)
    return lambda: [thread for thread in threading.enumerate() if thread in started]
