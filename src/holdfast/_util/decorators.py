"""What a decorator has to know about the helpers by which frameworks apply it."""


def is_dummy(function: object) -> bool:
    """Return whether ``function`` is the dummy that Django's `method_decorator` decorates first, and never calls."""
    return getattr(function, "__module__", "") == "django.utils.decorators"
