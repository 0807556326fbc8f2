"""What simulated clients do. Each recipe has a file, listed in ``protocols``."""
