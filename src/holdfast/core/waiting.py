"""Re-exports the strategies for waiting, so that pickles made by earlier releases still load."""

from .locks.waiting import Adaptive as Adaptive
from .locks.waiting import Backoff as Backoff
from .locks.waiting import Poll as Poll
from .locks.waiting import Queue as Queue
from .locks.waiting import Spin as Spin
