"""For how many seconds does a fault keep a service from serving its users?

A `trial` sends steady requests to a `service`, whose processes run `worker`, and injects one of the `faults`. Each of
the `contenders` has its own trial, on its own server from `engines`. `tally` counts the seconds, and `page` shows them.
In the trials of `safety`, the holders also write a `stock`, and second holders and stale writes are counted.
`pairs` repeats some trials for holdfast and one peer, and adds a Redis with persistence and a Sentinel failover.
That service uses locks; `hashing` has the trials of the router and the store. `rehearsal` is a command of its own,
for the guide's settings in real hosts.
"""
