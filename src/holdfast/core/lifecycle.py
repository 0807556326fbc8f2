"""`Lifecycle`, through which background work follows a session without keeping it alive."""

import weakref


class Lifecycle:
    """Whether a session is still open. Background threads hold this, so that a dropped session can be collected."""

    __slots__ = ("closing", "session")

    def __init__(self, session: object) -> None:
        self.session = weakref.ref(session)
        self.closing = False
        """True from when the client begins to close, and in a forked child. No claim is made or renewed after that."""
