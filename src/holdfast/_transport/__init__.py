"""The connections to servers that the engines and the store share.

### Passwords

Percent-encode the user name and the password with ``urllib.parse.quote(password, safe="")``. Messages, logs and error
reports show passwords as ``***``.

To keep a password out of your code, put the whole URL in a file or an environment variable, and connect to
``file:/run/secrets/locks`` or ``env:REDIS_URL``.

### Rotating credentials

With ``file:``, the client reads the file again when a server rejects its login, and keeps its leases. Update the file
before the old password stops working. Otherwise, calls that need a new connection raise `Misuse`.

- Only user names and passwords may change, including those for sentinels and in ``listen_url``. If anything else
  changes, or the new URL is invalid, the client logs a warning and keeps its credentials. Restart it to apply the rest.
- A new user needs the same privileges as the old one. On PostgreSQL, the URL or ``PGDATABASE`` must also name the
  database, because the default database is named after the user.
- The ``holdfast`` command, ``renewer="process"`` and unpickled clients follow the file too. If the file is missing, an
  unpickled client uses the credentials that `connect` first read.
- ``env:`` and pipes are read only once. A ZooKeeper password cannot be rotated.
- For the nodes of a key-value store, use ``holdfast store set-url``.

IAM authentication needs a fresh token for each connection. For that, pass one of these to `connect`:

- A ``redis.Redis`` with a ``credential_provider``.
- A function that returns a psycopg connection. ``~/.pgpass`` is also read again for each connection.
- A `MySqlStore` whose ``password`` is a function, with ``ssl_ca`` in its URL.

### TLS

With the URLs below, the client uses TLS, and rejects a certificate that is untrusted, expired or issued for another
host. ``ca.pem`` is the certificate of your own certificate authority (CA), if you have one.

| engine | URL |
| --- | --- |
| Redis, and the nodes of a key-value store | ``rediss://user:password@host?ssl_ca_certs=ca.pem`` |
| PostgreSQL | ``postgresql://host/database?sslmode=verify-full&sslrootcert=ca.pem`` |
| etcd | ``etcds://host?ca=ca.pem`` |
| ZooKeeper | ``zookeepers://host?ca=ca.pem`` |
| Consul | ``consuls://host?ca=ca.pem`` |
| MySQL | ``mysql://host/database?ssl_ca=ca.pem``, or ``?ssl_ca=system`` for a public CA |
| MongoDB | ``mongodb://host/?tls=true&tlsCAFile=ca.pem`` |

- On PostgreSQL, only ``sslmode=verify-full`` checks the host name. ``verify-ca`` checks the issuer, and so does
  ``require`` if you also give ``sslrootcert``. The default, ``prefer``, checks no certificate, and uses TLS only if the
  server offers it.
- With Sentinel or Redis Cluster, the certificates must include the addresses that the servers announce.
- Python rejects certificates that do not follow RFC 5280.
- A client object that you pass keeps its own TLS settings. To check host names, kazoo needs ``check_hostname=True``.

### Host names and DNS

Each new connection resolves its host name with the system's resolver, and calls keep their timeouts even if DNS hangs.
If one address does not answer within 0.25 s, the client also tries the next. When a name moves to another address, open
connections stay in use for as long as they work.

**A DNS outage alone does not cost you a lease.** If a lookup takes more than 0.25 s, the client uses the last good
answer that its process received. If that answer is over a minute old, the client may first wait for 2 s. It closes the
connection if a later answer does not include the address.

- Without an earlier answer, a call raises `Unavailable` at its timeout.
- The reply "no such name" erases the last good answer, because the address may now belong to another server.
- Under gevent, the client can use only the last good answer while gevent's thread pool is full.
- If the client does not recognize the server at the remembered address, calls raise `Unavailable` until DNS is back. A
  node of a key-value store is not recognized after a restart.
- If the sentinels do not allow ``SENTINEL MYID``, clients follow a failover only after DNS is back.

Give each deployment its own password or TLS certificate. Without that, a client can use the wrong server at a
remembered address until the name resolves again, in any of these cases:

- The process has never used that port, schema, table or folder under this host name.
- The other server has a copy of the data, or is an etcd with the same cluster id and at least the same revision.
- The name is the ``force_master_ip`` of a Sentinel client.
- The address changed within 5 s after a late answer from the name server.
- The name resolves again just as the other server replies, and the process is then paused for half a second.

These libraries resolve names themselves, so they cannot open connections during a DNS outage:

- PyMongo, and boto3 when it requests credentials.
- redis-py, if your connection class opens its own socket, or if a blocking client uses ``socket_type`` or OCSP. Calls
  still keep their timeouts.
- ``compat.RedisLock``, which uses your client and its timeouts.
- A function of yours that returns psycopg connections.
- libpq, for Kerberos and LDAP, and in tests that block or fake Python's sockets.

### Slow connections

- Raise ``patience_s`` if the first connection takes more than 5 s. If you set only ``timeout_s``, a slow DNS lookup
  does not count towards those 5 s.
- On Redis, PostgreSQL and MySQL, a handshake may take up to 15 s. If it outlasts one attempt, the next attempt uses it.
- If Redis, etcd, MySQL, Consul or Kubernetes accepts eight connections without answering, a client's threads open only
  two connections a second until the server answers.
- Until a blocking client has first reached its server, it runs your connection class or login function in the calling
  thread, so that this code can import a module that is still loading. holdfast cannot interrupt that code, so give it a
  timeout of its own, such as psycopg's ``connect_timeout``.
"""
