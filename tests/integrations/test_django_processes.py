"""Two processes of a Django project on PostgreSQL, whose transactions take the locks of `hf`."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.lab.servers.postgres import PostgresServer

pytestmark = [pytest.mark.live, pytest.mark.slow]

PROJECT = """
import sys
import time

import django
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict

url, me = sys.argv[1], int(sys.argv[2])
options = conninfo_to_dict(url)
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
settings.configure(DATABASES={"default": database}, HOLDFAST={"URL": url})
django.setup()

from django.db import connection, transaction

import holdfast
from holdfast._clients import until_commit
from holdfast.integrations.django import hf

meet = hf.barrier("meet", 2).wait

def sql(statement, *values):
    with connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.description and cursor.fetchone()[0]

@hf.lock("account")
def deposit():
    sql("UPDATE account SET balance = %s", sql("SELECT balance FROM account") + 1)
"""


def run_twice(server: PostgresServer, url: str, program: str) -> tuple[list[str], int]:
    """Run the program in two processes. Return what each has printed, and the balance."""

    def run(number: int) -> str:
        command = [sys.executable, "-c", PROJECT + program, url, str(number)]
        return subprocess.check_output(command, text=True, timeout=120).strip()

    server.sql("CREATE TABLE account AS SELECT 0 AS balance")
    try:
        with ThreadPoolExecutor(2) as pool:
            printed = [*pool.map(run, range(2))]
        return printed, int(server.sql("SELECT balance FROM account")[0][0])
    finally:
        server.sql("DROP TABLE account")


def test_no_deposit_is_lost(postgres_session: PostgresServer, postgres_url: str) -> None:
    program = """
for _ in range(10):
    meet()
    with transaction.atomic():
        deposit()
        time.sleep(0.05)  # the response is rendered
"""
    _, balance = run_twice(postgres_session, postgres_url, program)
    assert balance == 20


def test_a_deadlock_of_a_lock_and_a_row_ends(postgres_session: PostgresServer, postgres_url: str) -> None:
    program = """
until_commit.DEADLOCK_S = 2.0 if me else 60.0

def lock():
    with hf.lock("account"):
        sql("SELECT 1")

def write():
    sql("UPDATE account SET balance = balance + 1")

first, second = (write, lock) if me else (lock, write)
try:
    with transaction.atomic():
        first()
        meet()
        second()
except holdfast.AcquireTimeout as error:
    print(error)
"""
    printed, balance = run_twice(postgres_session, postgres_url, program)
    assert printed[0] == ""
    assert "may be a deadlock" in printed[1]
    assert balance == 1
