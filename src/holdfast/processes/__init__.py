"""Runs commands as child processes: starts them, sends them signals, and stops them together with their descendants."""
