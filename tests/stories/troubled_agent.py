"""Two order desks, with psycopg and with asyncpg. The test appends the choice of `answer`.

An order is named by its number. Its suffixes say whether it needs a decision, and whether its
steps are repeatable.
"""

import os

import akshi

URL = os.environ["DATABASE_URL"]
READ = "SELECT quantity FROM stock WHERE item = 'tea'"
WORK = "SELECT pg_sleep(0.3)"
INSERT = "INSERT INTO orders (item) VALUES ({})"
LOCK = "SELECT pg_advisory_xact_lock(hashtext({}))"
FIND = "SELECT 1 FROM orders WHERE item = {}"
pools = []


def read(_order):
    import psycopg

    with psycopg.connect(URL) as connection:
        return connection.execute(READ).fetchone()[0]


def book(order, *, checks=False):
    import psycopg

    with psycopg.connect(URL) as connection:
        connection.execute(LOCK.format("%s"), [order])
        if not (checks and connection.execute(FIND.format("%s"), [order]).fetchone()):
            with connection.pipeline():
                connection.execute(INSERT.format("%s"), [order])
                connection.execute(WORK)


@akshi.repeatable(within=3_600)
def read_again(order):
    return read(order)


@akshi.repeatable(within=3_600)
def book_once(order):
    book(order, checks=True)


def with_psycopg(task):
    order = task.text
    is_keyed = order.endswith("keyed")
    left = akshi.step(read_again if is_keyed else read, order)
    if "asks" in order:
        akshi.approval(order)
    akshi.step(book_once if is_keyed else book, order)
    return f"{order} of {left}"


async def pooled():
    import asyncpg

    if not pools:
        pools.append(await asyncpg.create_pool(URL, min_size=0, max_size=2))
    return pools[0]


async def read_async(_order):
    return await (await pooled()).fetchval(READ)


async def book_async(order, *, checks=False):
    import asyncpg

    connection = await asyncpg.connect(URL)
    try:
        async with connection.transaction():
            await connection.execute(LOCK.format("$1"), order)
            if not (checks and await connection.fetchval(FIND.format("$1"), order)):
                await connection.execute(INSERT.format("$1"), order)
                await connection.execute(WORK)
        # Both end with a Flush, which gets no ReadyForQuery.
        await connection.executemany(INSERT.format("$1"), [])
        await connection.prepare(READ)
    finally:
        await connection.close()


@akshi.repeatable(within=3_600)
async def read_again_async(order):
    return await read_async(order)


@akshi.repeatable(within=3_600)
async def book_once_async(order):
    await book_async(order, checks=True)


async def with_asyncpg(task):
    order = task.text
    is_keyed = order.endswith("keyed")
    left = await akshi.step_async(read_again_async if is_keyed else read_async, order)
    if "asks" in order:
        await akshi.approval_async(order)
    await akshi.step_async(book_once_async if is_keyed else book_async, order)
    return f"{order} of {left}"
