"""The agents and routes that a home had under release 0.1 keep its defaults, and no others."""

import lzma
from contextlib import closing

import pytest

from akshi_mesh.config.load import read_config
from akshi_mesh.features.inference.config import RouterConfig
from akshi_mesh.kept_defaults import KeptDefaults
from akshi_mesh.tables import TABLES
from sandbox.agent_spec import fingerprint
from sync.storage.database import Database
from tests.releases.nodes import FIXTURES
from tests.releases.surface import AnyFiles

ROUTE = '[[router.routes]]\nname = "{}"\nprovider = "ollama"\nmodel = "m"\n'


def config_of(*agents, more=""):
    text = "".join(f'[[agents]]\nname = "{name}"\n' for name in agents) + more
    return read_config(text, file="runtime.toml", files=AnyFiles())


def opened(folder, number):
    """Open the node.db of a format, in which the agents `echo` and `clerk` have run."""
    file = folder / "node.db"
    file.write_bytes(lzma.decompress((FIXTURES / f"formats/{number}.db.xz").read_bytes()))
    return closing(Database.open(str(file), schemas=TABLES))


def start(database, config):
    kept = KeptDefaults(database)
    kept.settle(config)
    return kept.apply(config)


def old_ones(config):
    return [spec.name for spec in config.agents if spec.has_old_defaults]


@pytest.mark.parametrize(("number", "old"), [(0, True), (6, True), (9, False)])
def test_only_what_the_first_start_finds_in_a_home_of_0_1_is_kept(tmp_path, number, old):
    with opened(tmp_path, number) as database:
        start(database, config_of("echo", "never_ran", more=ROUTE.format("a")))
        later = config_of(
            "echo", "never_ran", "clerk", "new", more="".join(map(ROUTE.format, "ab"))
        )
        config = start(database, later)
    assert old_ones(config) == ["echo", "never_ran"] * old
    routes = config.section(RouterConfig).spec.routes
    assert [route.concurrency > 2 for route in routes] == [old, False]
    assert list(map(fingerprint, config.agents)) == list(map(fingerprint, later.agents))


def test_an_agent_that_is_added_before_the_first_start_has_the_new_defaults(tmp_path):
    with opened(tmp_path, 6) as database:
        with database.transaction():
            database.execute("INSERT INTO agent_modules VALUES ('new', 'cid', 0)")
        assert old_ones(start(database, config_of("echo", "new"))) == ["echo"]


def test_a_first_start_without_the_file_loses_nothing(tmp_path):
    with opened(tmp_path, 6) as database:
        start(database, config_of())
        assert old_ones(start(database, config_of("echo", "new"))) == ["echo"]


def test_the_key_decides_and_a_removed_agent_is_forgotten(tmp_path):
    with opened(tmp_path, 6) as database:
        assert old_ones(start(database, config_of("echo", "clerk", more='defaults = "0.3"'))) == [
            "echo"
        ]
        KeptDefaults(database).forget_agent("echo")
        assert old_ones(start(database, config_of("echo", "new", more='defaults = "0.1"'))) == [
            "new"
        ]
