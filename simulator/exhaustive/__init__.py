"""Explores every order of events for a few real clients and the reference engine. See docs/project/finders.md."""
