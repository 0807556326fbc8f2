"""The folders mirror ``src/holdfast``, without leading underscores. Helpers are in ``support``."""
