"""The devices that depend on the insides of the interpreter or of another library.

**The list is closed.** A further rare case becomes a stated limit in the manual, and gets no new device.

Of holdfast, these modules import only each other and `_util`. The fallback is what happens where a device does not
work. A library with an *upper bound* has one in pyproject.toml, which rises only after the tests have passed.

The interpreter:

- `statements` reads the bytecode at a frame's instruction, and checks itself first.
  Buys: a ``with`` statement is told from a call of ``__enter__`` by hand.
  Fallback: on an unknown interpreter or in compiled code, it recognises no statement, and warns once.
- `call_stack` reads the frames of the running thread.
  Buys: a wrapper's exit ends its own acquisition; a generator keeps others out of its reentrant lock; an interrupted
  exit is finished; a wait for oneself is refused.
  Fallback: a wrapper's exit ends a lost lease first, no frame admits anybody, and the caller waits. Only then
  does an interrupted exit walk the heap.
- `other_stacks` reads the frames of other threads.
  Buys: a client knows whether another thread can release or still uses a lease; the clock of `holdfast.testing` knows
  which threads are blocked.
  Fallback: variables that cannot be read are skipped.
- `threads_and_tasks` asks asyncio for its running loop, and reads the frame of a trio task.
  Buys: holdfast knows which task runs, and whether a task has ended.
  Fallback: the thread counts as the caller, and a task as running.
- `interruptions` looks for the code of signal handlers in a traceback, or for the frame that Python passes to them.
  Buys: a time limit of Celery or RQ is not taken for an error of a connection, nor a handler's exit for a job's.
  Fallback: the exception of a handler without Python code counts as an ordinary error.
- `exits` relies on when `atexit` drops its functions, and on the finalizers of `multiprocessing.util`.
  Buys: leases are released after the program's own clean-up.
  Fallback: the leases expire.
- `rlocks` calls ``_is_owned`` of a `threading.RLock`.
  Buys: a signal handler does not wait for a mutex of the SQLite or ZooKeeper engine that the interrupted code holds.
  Fallback: none. `threading.Condition` uses the same method.
- `modules` reads ``_initializing`` of a module's spec.
  Buys: holdfast neither uses nor waits for a library that another thread is still importing.
  Fallback: each module in `sys.modules` counts as imported.
- `leaks` calls ``Py_IncRef`` through ctypes.
  Buys: an abandoned connection is never finalized, and so never closes a descriptor that has a new owner.
  Fallback: none. The function is part of CPython's stable ABI.
- `executor_calls` wraps ``run_in_executor`` of an event loop on which a task holds a lease, reads the variables of the
  callbacks that asyncio gives to such a call's future, and follows a cancelled task by its ``_fut_waiter``.
  Buys: a cancelled block, job, step or callback keeps its lease until the threads that it awaited have ended.
  Fallback: the lease is released at once.

Other libraries:

- `jobs` reads variables in the frames of thread pools and WSGI servers.
  Buys: a thread's next job stays out of a reentrant lock that an earlier job has left held.
  Fallback: the jobs of an unknown host are one holder, unless `holdfast.work` marks them.
- `trio_blocks` edits trio's tree of cancel statuses.
  Buys: a lost lease cancels its block, even if blocks end out of order.
  Fallback: a public cancel scope, with which blocks have to nest.
- `http_frames` reads the frames of aiohttp and urllib3 in a traceback.
  Buys: the router tells a full pool from a silent node, and knows whether the client has already sent a request.
  Fallback: with unknown variables, the request counts as sent. With unknown functions, the error alone decides.
- `django_atomic` reads ``_from_testcase`` of an atomic block.
  Buys: holdfast does not wait for the transaction of a ``TestCase``, which never commits.
  Fallback: each transaction counts as the application's.
- `sqlalchemy_statements` reads the targets, clauses and options of a statement, and the parts of a merged result.
  Buys: no ORM statement changes `Fenced` rows unchecked.
  Fallback: the statement is refused or fails. SQLAlchemy has an upper bound.
- `botocore_pools` replaces the connection classes of holdfast's own boto3 clients.
  Buys: DynamoDB and S3 get holdfast's look-up of names and its time limit for connecting.
  Fallback: botocore opens its sockets by itself.
- `redis_connection` overrides ``_connect``, takes the socket from a connection of redis-py, and reads a Sentinel
  client's ``_force_master_ip``.
  Buys: redis-py does TLS and the login, on a socket that holdfast opens and then uses directly; a primary behind NAT.
  Fallback: none. redis-py has an upper bound.
- `pymysql_connection` overrides the set-up of TLS, and reaches the timeouts and the socket.
  Buys: no login without the TLS that was asked for; a timeout for each statement; a silent close after a fork.
  Fallback: none. PyMySQL has an upper bound.
- `kazoo_locks` copies a lock of kazoo or tooz, and finds its znode.
  Buys: `Both` notices the loss of that lock, and leaves no znode behind after a timeout.
  Fallback: none. kazoo has an upper bound; tooz has not.
- `python_redis_lock` reads the expiry and the client of a lock of python-redis-lock.
  Buys: `Both` renews that lock, and can wait longer than its expiry.
  Fallback: none. `Both` raises `AttributeError` before it takes that lock.

Two devices stand outside this package, since each is a subclass whose overrides are the logic of its own folder:

- `engines/zookeeper/connection.py` subclasses kazoo's client and connection.
  Buys: batches, container znodes, the granted session timeout, and leaving a hung server without losing the session.
  Fallback: none. kazoo has an upper bound.
- `integrations/apscheduler/scheduler.py` is a public subclass of APScheduler's scheduler.
  Buys: only the leader runs jobs.
  Fallback: the import raises `Unsupported` if an overridden method is gone. APScheduler has an upper bound.
"""
