"""Helpers for expecting an error more precisely than by its class."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from identity.errors import Malformed


def raises_exactly[ErrorT: Exception](
    kind: type[ErrorT], *, match: str | None = None
) -> pytest.RaisesExc[ErrorT]:
    """Expect an error of the class `kind`, and of no subclass."""
    return pytest.RaisesExc(kind, match=match, check=lambda error: type(error) is kind)


def raises_malformed(what: str, *, match: str | None = None) -> pytest.RaisesExc[Malformed]:
    """Expect `Malformed` for the format `what`."""
    return pytest.RaisesExc(Malformed, match=match, check=lambda error: error.what == what)


@contextmanager
def suppress_malformed(what: str) -> Iterator[None]:
    """Allow `Malformed` for the format `what`, and no other error."""
    try:
        yield
    except Malformed as malformed:
        expect_format(malformed, what)


def expect_format(error: Exception, *formats: str) -> None:
    """Raise `error` again if it is `Malformed` for none of `formats`."""
    if isinstance(error, Malformed) and error.what not in formats:
        raise error


def reason_of(error: BaseException) -> str:
    """Return the name that the specification and the vectors give to this refusal."""
    if isinstance(error, Malformed):
        return f"Malformed{error.what.title()}"
    return "GrantRefused" if str(error).startswith("grant refused: ") else type(error).__name__
