"""Tries every order of the messages in small scenes of a store. See ``docs/project/finders.md``."""
