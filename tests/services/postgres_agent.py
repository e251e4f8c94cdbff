"""An agent that uses PostgreSQL through ordinary drivers. A task names one of its functions."""

import asyncio
import datetime
import decimal
import hashlib
import io
import json
import os
import threading
import time
from contextlib import closing, suppress
from urllib.parse import urlsplit

import sqlalchemy

URL = os.environ["DATABASE_URL"]
ENGINE = sqlalchemy.create_engine(URL, pool_size=3, max_overflow=0, pool_pre_ping=True)
ROWS = "".join(f"{number}\tté {number}\n" for number in range(100_000)).encode()
TABLE = "CREATE TEMP TABLE t (n int PRIMARY KEY, word text)"
SLEEP = "SELECT pg_sleep(500)"


def digest(data):
    return hashlib.sha256(data).hexdigest()


def raised(work):
    """Return the class and the SQLSTATE of the exception that `work` raises."""
    try:
        work()
    except Exception as error:
        return [type(error).__name__, getattr(error, "sqlstate", None) or error.pgcode]
    return None


def wait_asleep(pid):
    import psycopg

    with psycopg.connect(URL, autocommit=True) as watcher:
        sql = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND wait_event = 'PgSleep'"
        while not watcher.execute(sql, [pid]).fetchone():
            time.sleep(0.01)


def cancelled(connection, cancel):
    """Cancel a statement from another thread, and show that the connection still works."""
    pid = connection.info.backend_pid
    thread = threading.Thread(target=lambda: (wait_asleep(pid), cancel()))
    thread.start()
    cursor = connection.cursor()
    error = raised(lambda: cursor.execute(SLEEP))
    thread.join()
    connection.rollback()
    cursor.execute("SELECT 1")
    return [error, cursor.fetchone()[0]]


def transactions(connection):
    cursor = connection.cursor()
    cursor.execute(TABLE)
    cursor.execute("INSERT INTO t VALUES (%s, %s)", [1, "kept"])
    connection.commit()
    cursor.execute("INSERT INTO t VALUES (%s, %s)", [2, "lost"])
    error = raised(lambda: cursor.execute("INSERT INTO t VALUES (1)"))
    connection.rollback()
    cursor.execute("SELECT word FROM t")
    return [error, cursor.fetchall()]


# --- psycopg 3 ------------------------------------------------------------------------------------


def psycopg3_transactions():
    import psycopg

    with psycopg.connect(URL) as connection:
        return transactions(connection)


def psycopg3_copy():
    import psycopg

    with psycopg.connect(URL) as connection, connection.cursor() as cursor:
        cursor.execute(TABLE)
        with cursor.copy("COPY t FROM STDIN") as copy:
            copy.write(ROWS)
        with cursor.copy("COPY t TO STDOUT") as copy:
            return digest(b"".join(copy)) == digest(ROWS)


def psycopg3_cancel():
    import psycopg

    with psycopg.connect(URL) as connection:
        return [cancelled(connection, way) for way in (connection.cancel, connection.cancel_safe)]


def psycopg3_newest_protocol():
    import psycopg

    with psycopg.connect(URL, max_protocol_version="latest") as connection:
        return cancelled(connection, connection.cancel_safe)


def psycopg3_pipeline():
    import psycopg

    with psycopg.connect(URL) as connection, connection.cursor() as cursor:
        cursor.execute(TABLE)
        rows = [(number, "x" * 2_000) for number in range(5_000)]
        cursor.executemany("INSERT INTO t VALUES (%s, %s) RETURNING word", rows, returning=True)
        with connection.cursor("named") as named:
            named.execute("SELECT n FROM t")
            return sum(number for (number,) in named)


def psycopg3_values():
    import psycopg

    moment = datetime.datetime(2027, 1, 2, tzinfo=datetime.UTC)
    values = (moment, decimal.Decimal("1.10"), "茶", os.urandom(20_000_000))
    with psycopg.connect(URL) as connection:
        return connection.execute("SELECT %s, %s, %s, %b", values, binary=True).fetchone() == values


def psycopg3_notification():
    import psycopg

    with psycopg.connect(URL, autocommit=True) as listener, psycopg.connect(URL) as sender:
        listener.execute("LISTEN news")
        sender.execute("NOTIFY news, 'tea'")
        sender.commit()
        [notice] = listener.notifies(stop_after=1)
        return [notice.payload, notice.pid == sender.info.backend_pid]


def psycopg3_settings():
    import psycopg

    options = r"-c TimeZone=Asia/Tokyo -c search_path=a,\ public --statement-timeout=9min"
    names = ("TimeZone", "search_path", "statement_timeout", "application_name")
    with psycopg.connect(URL, options=options, application_name="shop") as connection:
        shown = [connection.execute(f"SHOW {name}").fetchone()[0] for name in names]
        return [*shown, str(connection.info.timezone)]


def psycopg3_pool():
    import psycopg_pool

    with psycopg_pool.ConnectionPool(URL, min_size=4) as pool, pool.connection() as connection:
        return connection.execute("SELECT sum(quantity) FROM stock").fetchone()[0]


# --- psycopg 2 ------------------------------------------------------------------------------------


def psycopg2_transactions():
    import psycopg2

    with closing(psycopg2.connect(URL)) as connection:
        return transactions(connection)


def psycopg2_copy():
    import psycopg2

    with closing(psycopg2.connect(URL)) as connection, connection.cursor() as cursor:
        cursor.execute(TABLE)
        cursor.copy_expert("COPY t FROM STDIN", io.BytesIO(ROWS))
        cursor.copy_expert("COPY t TO STDOUT", copied := io.BytesIO())
        return digest(copied.getvalue()) == digest(ROWS)


def psycopg2_cancel():
    import psycopg2

    with closing(psycopg2.connect(URL)) as connection:
        return cancelled(connection, connection.cancel)


# --- asyncpg --------------------------------------------------------------------------------------


async def asyncpg_transactions():
    import asyncpg

    async with asyncpg.create_pool(URL) as pool, pool.acquire() as connection:
        await connection.execute(TABLE)
        async with connection.transaction():
            await connection.execute("INSERT INTO t VALUES ($1, $2)", 1, "kept")
            with suppress(asyncpg.UniqueViolationError):
                async with connection.transaction():
                    await connection.execute("INSERT INTO t VALUES (2, 'lost'), (1, 'again')")
        return [row["word"] for row in await connection.fetch("SELECT word FROM t")]


async def asyncpg_copy():
    import asyncpg

    connection = await asyncpg.connect(URL, server_settings={"application_name": "shop"})
    await connection.execute(TABLE)
    await connection.copy_to_table("t", source=io.BytesIO(ROWS))
    await connection.copy_from_table("t", output=(copied := io.BytesIO()))
    await connection.close()
    return digest(copied.getvalue()) == digest(ROWS)


async def asyncpg_cancel():
    import asyncpg

    connection = await asyncpg.connect(URL)
    sleeping = asyncio.create_task(connection.execute(SLEEP))
    await asyncio.to_thread(wait_asleep, connection.get_server_pid())
    sleeping.cancel()
    await asyncio.wait([sleeping])
    after = await connection.fetchval("SELECT 1")
    await connection.close()
    return [sleeping.cancelled(), after]


# --- SQLAlchemy, pandas and Django ----------------------------------------------------------------


def pooled_pid():
    with ENGINE.connect() as connection:
        return connection.scalar(sqlalchemy.text("SELECT pg_backend_pid()"))


def sqlalchemy_threads():
    from concurrent.futures import ThreadPoolExecutor

    def double(number):
        with ENGINE.begin() as connection:
            return connection.scalar(sqlalchemy.select(sqlalchemy.literal(number) * 2))

    with ThreadPoolExecutor(8) as threads:
        return sum(threads.map(double, range(100)))


async def sqlalchemy_asyncpg():
    from sqlalchemy.ext.asyncio import create_async_engine

    engine = create_async_engine(URL.replace("postgresql:", "postgresql+asyncpg:"))
    async with engine.begin() as connection:
        total = await connection.scalar(sqlalchemy.text("SELECT sum(quantity) FROM stock"))
    await engine.dispose()
    return total


def pandas_read_sql():
    import pandas

    frames = [pandas.read_sql("SELECT * FROM stock", URL), pandas.read_sql("stock", ENGINE)]
    return [dict(frame.to_numpy().tolist()) for frame in frames]


def django_orm():
    import django
    from django.conf import settings
    from django.db import connection, models, transaction

    url = urlsplit(URL)
    database = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
    database |= {"ENGINE": "django.db.backends.postgresql", "PASSWORD": url.password or ""}
    settings.configure(DATABASES={"default": database}, USE_TZ=True, TIME_ZONE="Europe/Oslo")
    django.setup()

    class Order(models.Model):
        item = models.TextField()

        class Meta:
            app_label = "shop"
            db_table = "orders"

    with transaction.atomic():
        Order.objects.create(item="kept")
        with suppress(LookupError), transaction.atomic():
            Order.objects.create(item="lost")
            raise LookupError
    items = [order.item for order in Order.objects.iterator()]
    Order.objects.all().delete()
    connection.close()
    return items


# --- only in the jail -----------------------------------------------------------------------------


def protocol_version():
    import psycopg

    with psycopg.connect(URL, min_protocol_version="3.2") as connection:
        return connection.pgconn.full_protocol_version


def other_login():
    import psycopg

    with psycopg.connect(URL, user="postgres", dbname="postgres", password="x") as connection:
        return connection.execute("SELECT session_user, current_database()").fetchone()


def refusals():
    """Return the error that each driver shows for a connection with a forbidden setting."""
    import asyncpg
    import psycopg
    import psycopg2

    errors = []
    for connect in (
        lambda: psycopg.connect(URL, options="-c role=postgres"),
        lambda: psycopg2.connect(URL, options="-c role=postgres"),
        lambda: asyncio.run(asyncpg.connect(URL, server_settings={"role": "postgres"})),
    ):
        try:
            connect()
        except Exception as error:
            errors.append(str(error))
    return errors


def run(name):
    result = globals()[name]()
    return asyncio.run(result) if asyncio.iscoroutine(result) else result


def answer(task):
    return json.dumps(run(task.text))
