"""The servers that simulated clients talk to. Each kind of engine has a file, listed in ``protocols``."""
