"""What commands make of an agent's databases, without a server."""

from unittest.mock import AsyncMock, Mock

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.cli.needs import needs_of
from akshi_mesh.commands.agents.driver_advice import note_drivers
from akshi_mesh.features.agents.changes.private_sources import needed_rules
from akshi_mesh.features.deploy.ceiling import checked_caps
from akshi_mesh.features.fleet.proposal import Proposal, require_valid
from identity.errors import Malformed
from tests.akshi_mesh.config.reading import read
from tests.akshi_mesh.features.deploy.packing import tier_2_package

AGENT = '[[agents]]\nname = "quoter"\nsource = "quoter.py"\ntier = 2\n'
STOCK = '[[agents.postgres]]\nname = "stock"\nurl = "postgresql://quoter@db.example/shop"\n'
ORDERS = STOCK.replace("stock", "orders")
HTTP = '[agents.capabilities]\nhttp_fetch = true\n[agents.endpoints]\nallowed = ["{}"]\n'
KEY = '[[secrets]]\nname = "key"\nendpoint = "https://erp.example"\n'
WIDEST = "use postgres:stock to *"


async def test_fleet_invitation_cannot_include_a_database():
    with pytest.raises(BadRequest, match="postgres:NAME"):
        await require_valid(AsyncMock(), Proposal(caps=frozenset({"postgres:stock"})))


def test_package_and_deploy_rule_cannot_name_a_database(tmp_path):
    with pytest.raises((Malformed, ValueError), match="postgres"):
        tier_2_package(tmp_path, "quoter", "1", "postgres:stock")
    with pytest.raises(BadRequest, match="always needs your approval"):
        list(checked_caps(["postgres:stock"]))


def test_invitation_names_the_database_that_its_agent_needs():
    needs = needs_of(Mock(last_config=lambda: read(AGENT + STOCK)), ["a2a:quoter"])

    assert needs.missing(["postgres:orders"], None)[1] == ["--cap postgres:stock"]
    assert needs.missing(["postgres:stock"], None) == ([], [])


@pytest.mark.parametrize(
    ("more", "labels", "rules"),
    [
        ("", "", ()),
        (HTTP.format("api.example"), "", ()),
        (HTTP.format("api.example") + KEY, "", ()),
        (HTTP.format("erp.example") + KEY, "", (WIDEST,)),
        (HTTP.format("private erp.example"), "", (WIDEST,)),
        (HTTP.format("private erp.example"), 'public = ["https://erp.example"]', ()),
        (HTTP.format("private erp.example"), f'allow = ["{WIDEST}"]', ()),
        ('[agents.journals]\nallowed = ["notes"]\n', "", (WIDEST,)),
        (ORDERS, "", (WIDEST, "use postgres:orders to *")),
        (ORDERS, 'public = ["postgres:stock"]', (WIDEST,)),
        (ORDERS, None, ()),
    ],
)
def test_second_private_source_needs_the_widest_rule(more, labels, rules):
    table = "" if labels is None else f"[agents.labels]\n{labels}\n"
    config = read(AGENT + STOCK + table + more)

    assert needed_rules(config.agents[0], [source.binding for source in config.secrets]) == rules


@pytest.mark.parametrize(
    ("file", "text", "expected"),
    [
        ("agent.py", "import psycopg", "postgres:NAME"),
        ("db/pool.py", "def f():\n    from asyncpg import connect", "postgres:NAME"),
        ("agent.py", "create_engine('postgresql+pg8000://x')", "postgres:NAME"),
        ("agent.py", '# dependencies = ["psycopg2-binary"]', "postgres:NAME"),
        ("requirements.txt", "psycopg[binary]>=3", "postgres:NAME"),
        ("package.json", '{"dependencies": {"pg": "^8"}}', "postgres:NAME"),
        ("agent.py", "import os, boto3", "s3://BUCKET"),
        ("agent.py", "read_parquet('s3://lists/a')", "s3://BUCKET"),
        ("pyproject.toml", 'dependencies = ["redis"]', "Redis, which an agent cannot reach"),
        ("agent.py", "import MySQLdb", "MySQL, which an agent cannot reach"),
        ("agent.py", "# unlike redis\nimport pygame as pg\nprint('postgres')", ""),
        (".venv/lib/django.py", "import psycopg", ""),
    ],
)
def test_new_agent_is_told_how_its_drivers_connect(tmp_path, capsys, file, text, expected):
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text(text)
    note_drivers("quoter", tmp_path)

    said = capsys.readouterr().err
    assert expected in said
    assert said.count("seems to use") == bool(expected)
