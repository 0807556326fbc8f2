"""Django in the process of the tests: its settings, and the clients of holdfast that they describe."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import django
from django.conf import settings
from django.test import override_settings

from holdfast.integrations import django as ours

if not settings.configured:
    databases = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "other")}
    settings.configure(DATABASES=databases, ALLOWED_HOSTS=["testserver"], SECRET_KEY="x")
    django.setup()


def forget_clients() -> None:
    for name in ("hf", "ahf"):
        vars(ours).pop(name, None)


@contextmanager
def clients(value: Any) -> Iterator[Any]:
    """Make the clients by this setting HOLDFAST, and return the blocking one."""
    forget_clients()
    try:
        with override_settings(HOLDFAST=value):
            yield ours.hf
    finally:
        forget_clients()
