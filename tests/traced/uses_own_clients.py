"""A traced program that gives holdfast its drivers' clients and cursors, which the monitoring tool has wrapped.

Its arguments are the URLs of a Redis, a PostgreSQL and a MySQL. It prints the name of each use that has worked.
"""

import asyncio
import contextlib
import sqlite3
import sys
from urllib.parse import urlsplit

import psycopg
import psycopg_pool
import pymysql
import redis
import redis.asyncio

import holdfast
from holdfast import aio, fence
from holdfast.engines.document.stores.mysql import MySqlStore

redis_url, postgres_url, mysql_url = sys.argv[1:]
TABLE = (
    "CREATE TEMPORARY TABLE fenced (id int PRIMARY KEY, fence bigint NOT NULL DEFAULT 0)",
    "INSERT INTO fenced (id) VALUES (1)",
)


def connect_to_mysql():
    url = urlsplit(mysql_url)
    account = {"user": url.username, "password": url.password or ""}
    return pymysql.connect(host=url.hostname, port=url.port, database=url.path[1:], **account)


def lock(name, source):
    with holdfast.connect(source, patience_s=60) as hf, hf.lock("x"):
        print("locks with", name)


async def lock_in_a_task(name, source):
    async with aio.connect(source, patience_s=60) as hf, hf.lock("x"):
        print("locks with", name)


def fence_a_row(name, connection, mark="%s"):
    with contextlib.closing(connection):
        cursor = connection.cursor()
        for statement in TABLE:
            cursor.execute(statement)
        fence.row(cursor, "fenced", {"id": 1}, 7, mark=mark)
        try:
            fence.row(cursor, "fenced", {"id": 1}, 6, mark=mark)
        except holdfast.StaleToken:
            print("fences with", name)


async def main():
    async with redis.asyncio.Redis.from_url(redis_url) as client:
        await lock_in_a_task("redis.asyncio", client)
    async with psycopg_pool.AsyncConnectionPool(postgres_url, min_size=1, open=False) as pool:
        await lock_in_a_task("an asyncio pool", pool)
    async with await psycopg.AsyncConnection.connect(postgres_url) as connection, connection.cursor() as cursor:
        for statement in TABLE:
            await cursor.execute(statement)
        await fence.row(cursor, "fenced", {"id": 1}, 7)
        try:
            await fence.row(cursor, "fenced", {"id": 1}, 6)
        except holdfast.StaleToken:
            print("fences with asyncio's psycopg")


with redis.Redis.from_url(redis_url) as client:
    lock("redis", client)
    fence.redis(client, 7, "SET", "key", "new")
    try:
        fence.redis(client, 6, "SET", "key", "old")
    except holdfast.StaleToken:
        print("fences with redis")
with psycopg_pool.ConnectionPool(postgres_url, min_size=1, open=False) as pool:
    lock("a pool", pool)
lock("psycopg.connect", lambda: psycopg.connect(postgres_url))
with connect_to_mysql() as connection:
    lock("pymysql", MySqlStore(connection))
fence_a_row("sqlite3", sqlite3.connect(":memory:"), "?")
fence_a_row("psycopg", psycopg.connect(postgres_url))
fence_a_row("pymysql", connect_to_mysql())
asyncio.run(main())
