"""Tells whether the calling thread holds a `threading.RLock`."""

import operator
import threading
from collections.abc import Callable

# A function in Python would be one more place where a signal handler can interrupt the caller's clean-up.
is_owned: Callable[[threading.RLock], bool] = operator.methodcaller("_is_owned")
