"""The benchmarks behind the figures in the manual, with one package for each subject. They start their own servers.

- `locks`: free and contended locks, beside those of the libraries in `peers` and ``java``.
- `hand_overs`: what a hand-over costs among many waiters.
- `rush`: locks under more callers than they can serve.
- `busy_lock`: one lock that many callers want, beside the peers, the limit and other source trees.
- `batched_sale`: a sale with group commit, beside plain locks and hand-written batching.
- `availability`: the seconds in which a fault keeps a service from serving.
- `server_cost`: what each operation costs a server.
- `scale`: how much each engine carries.
- `choosing`: a lock on each deployment, for `holdfast choose`.
- `fleet`: how soon others take over from a killed leader or owner of partitions.
- `once`: what finished keys cost.
- `placement`: consistent hashing.
- `routing`: the router.
- `store`: the key-value store.
- `soak`: leaks in a long run.

`common` has what they share. bench/README.md lists the commands.
"""
