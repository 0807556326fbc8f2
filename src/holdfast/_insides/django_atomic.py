"""Tells the transaction of Django's `TestCase` from the application's. Django is not imported."""


def is_of_test_case(atomic_block: object) -> bool:
    return getattr(atomic_block, "_from_testcase", False)
