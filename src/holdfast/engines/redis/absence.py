"""How the scripts pass over waiters that have died.

Before a waiter is admitted, an empty message to its channel counts the subscribers. Without one, the waiter is
*absent*. Its lease is cut to the grace, and so are those of the absent waiters behind it, so all end together.
Only then is the queue searched, so a hand-over among live waiters costs the same however many wait.

An absent waiter does not notice that the holder has expired. So if that may happen soon, a renewal tells the waiter
behind it to ask then.

Proxies count wrongly, so a client must never learn of an admission while the lease is cut. It has three ways to learn:

- A signal. The cut replaces the claim's channel, so no script reaches the client.
- A renewal. That restores the lease and the channel.
- A repeated enter. That replies WAITING, and asks for a renewal.

Only claims with a mark in their id are cut. A client that receives the signal ABSENT has proof that the count is wrong.
It renews, and marks no further ids.
"""

from ..._transport.redis.protocol import CHANNELS


class Absence:
    ID_MARK = "~"
    CHANNEL = f"{CHANNELS}absent"  # has no subscriber
    GRACE_MS = 1000
    LEAST_CHECK_MS = 250  # behind an absent waiter, since the permits of a rate limit expire all the time
    LEAST_RENEWALS = 2  # of a live claim, in each TTL
    MOST_WAITERS = 256  # that one step examines, since the server does nothing else meanwhile
