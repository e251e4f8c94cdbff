"""The orders example works as it is written, with psycopg and two nodes."""

import pytest

from tests.howto import orders_guide
from tests.howto.page import Page
from tests.howto.workbench import ROOT
from tests.postgres import needs_postgres

pytestmark = [pytest.mark.slow("services"), needs_postgres]


def test_orders_guide_books_one_order(monkeypatch):
    orders_guide.follow(Page.read(ROOT / "examples/orders/README.md"), monkeypatch)
