"""The command ``holdfast`` and all that only its verbs need. The library imports nothing from here."""
