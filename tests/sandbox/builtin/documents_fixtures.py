"""Shared fixtures for tests of the documents assistant."""

import random

import pytest

from tests.sandbox.builtin.desk import Desk


@pytest.fixture
def desk(guest, tmp_path):
    yield (desk := Desk(guest[1], tmp_path))
    desk.sql.close()


def topics(text: str, *, common: float = 0.0) -> list[float]:
    """An embedding model that knows two topics, and gives any other text a random vector."""
    known = [("dog", "Pets"), ("car", "vehicle")]
    found = [float(any(word in text for word in words)) for words in known]
    chance = random.Random(text)
    return [common, *found, *(chance.gauss(0, 0.02 if any(found) else 0.06) for _ in range(300))]
