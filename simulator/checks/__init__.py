"""The checks that only a simulation can make. Those that storms share are in `holdfast.lab.checkers`."""
