"""The figures behind `holdfast choose lock`: `python -m bench choosing`."""
