"""The guide's section on PostgreSQL works as it is written, with psycopg."""

import pytest

from tests.howto import databases_guide
from tests.howto.page import Page
from tests.howto.workbench import ROOT
from tests.postgres import needs_postgres

pytestmark = [pytest.mark.slow("services"), needs_postgres]


def test_postgres_guide_works_as_written(monkeypatch):
    section = Page.read(ROOT / "docs/howto/libraries.md", "Use PostgreSQL")
    databases_guide.follow(section.text, monkeypatch)
