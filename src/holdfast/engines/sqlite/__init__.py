"""Internal. The SQLite engine, which keeps turnstiles and cells in a file that the processes of one machine share.

The URL is ``sqlite:///var/lib/app/locks.db``, and needs no extra. Unlike in SQLAlchemy, the path after three slashes is
absolute; four slashes work too. The folder must be writable. holdfast needs a file of its own, and rejects your
application's database.

| option | default | meaning |
| --- | --- | --- |
| ``synchronous`` | ``normal`` | ``full`` syncs locks to disk too, so that detached leases survive a power failure |

Without a path, ``sqlite://`` uses a default file for each user. Cron, ``sudo`` and your shell may each get a different
file, and then share no locks, so give them the same explicit URL.

| system | default file |
| --- | --- |
| Linux | ``~/.local/state/holdfast/holdfast.db``, or ``$XDG_STATE_HOME/holdfast/holdfast.db`` |
| macOS | ``~/Library/Application Support/holdfast/holdfast.db`` |
| Windows | ``holdfast/holdfast.db`` in ``%LOCALAPPDATA%`` |

### Sharing the file

- The file must be on a local disk. holdfast rejects network file systems, whose file locks are unreliable. It also
  rejects folders that are shared with a virtual machine, such as Docker Desktop's bind mounts. Use a Docker volume.
- Containers share locks if they all mount the file's folder, and share the kernel and its clock. A virtual machine, or
  a container with its own time namespace, needs a server instead.
- The file is private to its user by default. To share it, put it in a group's folder, such as one made by
  ``install -d -g backup -m 2770 /var/lib/backup``. holdfast's files then belong to that group, whatever the umask.

### Crashes and backups

- A reboot frees the locks of the processes that it ended. Detached leases and rate limit permits may last until they
  expire. Records of ``once`` survive. They can expire late but never early, because ``keep_s`` does not count the
  downtime, and may miss some time before the shutdown.
- A power failure loses no confirmed cell write and no record of ``once``, because those calls wait for the disk. Other
  clients can read such a write just before it is confirmed. Each write costs one sync, so put several changes to a cell
  in one call.
- A power failure can lose the latest detached leases and rate limit permits, unless every client uses
  ``synchronous=full``. Either way, fencing tokens keep rising unless the clock is set back.
- Deleting or replacing the file loses all locks, and holders notice within about a second. Clients of the old file wait
  until the lost leases have expired, but new clients get the locks at once.
- Make backups with ``sqlite3 FILE ".backup COPY"``, because a plain copy may be inconsistent.
- On macOS, never open the file or its ``-wal`` and ``-shm`` files in a process that uses them for locks. Closing such a
  file drops SQLite's file locks, which can admit a second holder. On Linux, any process may read them.
- A process that is paused in the middle of a write blocks all others, which get `Unavailable` until it resumes or is
  killed. If C code has forked the killed process, they also wait until its children use holdfast or exit.
- The ``-wal`` file is emptied when it reaches 16 MB, which briefly delays calls. It grows beyond that while another
  program stays in a read transaction, or while a process is paused during a checkpoint.
"""
