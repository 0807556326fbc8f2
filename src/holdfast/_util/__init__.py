"""Small helpers that know nothing of locks or placement."""
