"""The three steps of an order, which Akshi and DBOS both run."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

_idle: list[Any] = []  # Logging in for each step would cost both sides more than the steps do.


@contextmanager
def _transaction() -> Iterator[Any]:
    try:
        connection = _idle.pop()
    except IndexError:
        connection = psycopg.connect(os.environ["DATABASE_URL"])
    with connection.transaction():
        yield connection
    _idle.append(connection)


def read_stock(item: str) -> int:
    with _transaction() as database:
        row = database.execute("SELECT quantity FROM stock WHERE item = %s", [item]).fetchone()
    return int(row[0])


def decide(left: int) -> bool:
    return left > 0


def book(number: str) -> str:
    with _transaction() as database:
        add = "INSERT INTO orders (item) VALUES (%s) RETURNING item"
        return str(database.execute(add, [number]).fetchone()[0])
