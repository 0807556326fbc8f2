"""Commands as child processes: their supervisor, and `holdfast run`."""
