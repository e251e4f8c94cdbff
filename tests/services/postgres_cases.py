"""An asynchronous agent whose pools outlive its tasks. A task is a function's name and arguments.

Outside the jail, a small program passes it the same tasks, on one event loop.
"""

import asyncio
import inspect
import json
import os
import sys
import urllib.request

import asyncpg
import postgres_agent
import psycopg

URL = os.environ["DATABASE_URL"]
kept = {}


def row(sql, arguments):
    with psycopg.connect(URL, **arguments) as connection:
        return connection.execute(sql).fetchone()


async def asyncpg_row(sql, arguments):
    connection = await asyncpg.connect(URL, **arguments)
    try:
        return list(await connection.fetchrow(sql))
    finally:
        await connection.close()


def row_with_own_ca(pem):
    import tempfile

    with tempfile.NamedTemporaryFile("w") as file:
        file.write(pem)
        file.flush()
        return row("SELECT 1", {"sslmode": "verify-ca", "sslrootcert": file.name})


async def failed_login():
    try:
        await asyncpg_row("SELECT 1", {"server_settings": {"TimeZone": "Nowhere/Land"}})
    except asyncpg.PostgresError as error:
        return [error.sqlstate, error.message]


async def refusal(settings):
    try:
        await asyncpg_row("SELECT 1", {"server_settings": settings})
    except asyncpg.PostgresError as error:
        return [error.sqlstate, [name for name in settings if name in error.message]]


def order(url):
    urllib.request.urlopen(url, b"tea").close()
    return row("INSERT INTO orders (item) VALUES ('approved') RETURNING item", {})


async def open_pool():
    """Keep a pool, and return its connection's process in the server and its socket's inode."""
    kept["pool"] = await asyncpg.create_pool(URL, min_size=1, max_size=1)
    async with kept["pool"].acquire() as connection:
        descriptor = connection._transport.get_extra_info("socket").fileno()
        return await connection.fetchval("SELECT pg_backend_pid()"), os.fstat(descriptor).st_ino


async def use_pool():
    async with kept.pop("pool") as pool:
        return await pool.fetchval("SELECT sum(quantity) FROM stock")


async def run(text):
    name, *arguments = json.loads(text)
    function = globals().get(name) or getattr(postgres_agent, name)
    try:
        if inspect.iscoroutinefunction(function):
            return json.dumps(await function(*arguments))
        return json.dumps(await asyncio.to_thread(function, *arguments))
    except (psycopg.Error, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
        print(error, file=sys.stderr)
        return json.dumps(type(error).__name__)


async def answer(task):
    return await run(task.text)
