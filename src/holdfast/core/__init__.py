"""The algorithms behind holdfast's locks, elections, groups and other features.

Each algorithm is written once, for both the blocking and the async API. It sends requests and waits through a `Runtime`
object, which is implemented with either threads or an event loop.
"""
