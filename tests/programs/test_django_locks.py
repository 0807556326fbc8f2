"""Locks of a client from `connect()` in the transactions of a Django project."""

DJANGO = """
    import django
    from django.conf import settings
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
    django.setup()

    from django.db import connection, transaction
    import holdfast

    hf = holdfast.connect()
    connection.cursor().execute("CREATE TABLE account AS SELECT 0 AS cents")

    def deposit():
        connection.cursor().execute("UPDATE account SET cents = cents + 100")

    def held():
        return [name for name in ("account", "api-token", "log") if hf.lock(name).holders()]
"""


def test_a_view_keeps_only_the_lock_of_its_rows_until_the_commit(script):
    program = """
    with transaction.atomic():
        with hf.lock("api-token"):
            token = "fresh"
        with hf.lock("log", transaction=False):
            deposit()
        for _ in range(2):
            lease = hf.lock("account", max_hold_s=60).acquire()
            deposit()
            lease.release()
        print(held())
    print(held())
    """
    assert script(DJANGO + program).splitlines() == ["['account']", "[]"]
