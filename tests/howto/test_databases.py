"""The PostgreSQL part of the guide to databases works as it is written, with psycopg."""

import pytest

from tests.howto import databases_guide
from tests.howto.workbench import ROOT
from tests.postgres import needs_postgres

pytestmark = [pytest.mark.slow("services"), needs_postgres]


def test_postgres_guide_works_as_written(monkeypatch):
    databases_guide.follow((ROOT / "docs/howto/databases.md").read_text(), monkeypatch)
