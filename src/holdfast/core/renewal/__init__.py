"""A client's background loop, which renews the leases of locks that the client holds or waits for.

The same loop releases locks on the server once the client has given them up.
"""
