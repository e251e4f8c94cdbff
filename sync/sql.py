"""The interface through which the state machines read and write their tables.

The machines cannot open, close or copy a database.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol


class SqlConnection(Protocol):
    """The interface through which the task and journal engines run SQL and transactions.

    `Database` implements it.
    """

    commits: int
    before_commit: list[Callable[[], None]]
    after_rollback: list[Callable[[], None]]

    @property
    def in_transaction(self) -> bool: ...

    def transaction(self, *, fsync: bool = False) -> AbstractContextManager[None]: ...

    def require_flush(self) -> None: ...

    def execute(self, sql: str, params: Sequence[Any] = ()) -> Iterator[Any]: ...

    def rows(self, sql: str, params: Sequence[Any] = ()) -> list[tuple[Any, ...]]: ...

    def row(self, sql: str, params: Sequence[Any] = ()) -> tuple[Any, ...] | None: ...

    def value(self, sql: str, params: Sequence[Any] = ()) -> Any: ...

    def has_table(self, name: str) -> bool: ...

    def changes(self) -> int: ...
