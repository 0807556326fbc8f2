"""What programs need to move to this release: adapters for other libraries' locks, and the old import paths."""
