"""Consistent hashing beside other libraries: `python -m bench placement`."""
