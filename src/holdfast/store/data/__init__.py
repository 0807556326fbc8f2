"""The data types of the replicated key-value store: its list of servers, its stored values, the requests that clients
send, and a client-side cache.
"""
