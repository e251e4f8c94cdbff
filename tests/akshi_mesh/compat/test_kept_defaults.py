"""Agents, routes and tokens from an earlier release keep that release's defaults. New
ones do not.
"""

import lzma
from contextlib import closing
from typing import get_args

import apsw
import pytest

from akshi_mesh.compat.kept_defaults import TOKEN, KeptDefaults
from akshi_mesh.config.load import read_config
from akshi_mesh.features.inference.config import RouterConfig
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.storage.tables import TABLES
from sandbox.agent_spec import fingerprint
from sandbox.rules.defaults import BY_RELEASE, TODAY, Defaults
from sync.storage.database import Database
from sync.storage.migrations import KEPT_DEFAULTS
from tests.akshi_mesh.config.reading import FakeFiles
from tests.releases.nodes import FIXTURES

ROUTE = '[[router.routes]]\nname = "{}"\nprovider = "ollama"\nmodel = "m"\n'


def config_of(*agents, more=""):
    text = "".join(f'[[agents]]\nname = "{name}"\n' for name in agents) + more
    return read_config(text, file="runtime.toml", files=FakeFiles())


def unpacked(folder, number):
    """Return a node.db of the given format, in which the agents `echo` and `clerk` have run."""
    file = folder / "node.db"
    file.write_bytes(lzma.decompress((FIXTURES / f"formats/{number}.db.xz").read_bytes()))
    return file


def opened(folder, number):
    return closing(Database.open(str(unpacked(folder, number)), schemas=TABLES))


def start(database, config):
    kept = KeptDefaults(database)
    kept.settle(config)
    return kept.apply(config)


def old_ones(config):
    return {spec.name: spec.defaults for spec in config.agents if spec.release_defaults != TODAY}


def written_by_0_3(folder, *statements):
    """Open a format 9 node.db that release 0.3 has modified."""
    Database.open(str(folder / "other.db"), schemas=()).close()  # loads the checksum extension
    with closing(apsw.Connection(str(unpacked(folder, 9)), vfs="cksmvfs")) as connection:
        for statement in statements:
            connection.execute(statement)
    return closing(Database.open(str(folder / "node.db"), schemas=TABLES))


@pytest.mark.parametrize(("number", "release"), [(0, "0.1"), (6, "0.1"), (9, "0.2")])
def test_only_items_present_at_first_start_keep_old_defaults(tmp_path, number, release):
    with opened(tmp_path, number) as database:
        start(database, config_of("echo", "never_ran", more=ROUTE.format("a")))
        later = config_of(
            "echo", "never_ran", "clerk", "new", more="".join(map(ROUTE.format, "ab"))
        )
        config = start(database, later)
    assert old_ones(config) == {"echo": release, "never_ran": release}
    routes = config.section(RouterConfig).spec.routes
    assert [route.concurrency > 2 for route in routes] == [release == "0.1", False]
    assert [route.cuts_embeddings for route in routes] == [True, False]
    assert list(map(fingerprint, config.agents)) == list(map(fingerprint, later.agents))


@pytest.mark.parametrize(("number", "release"), [(6, "0.1"), (9, "0.2")])
def test_agent_added_before_first_start_gets_new_defaults(tmp_path, number, release):
    with opened(tmp_path, number) as database:
        with database.transaction():
            database.execute("INSERT INTO agent_modules VALUES ('new', 'cid', 0)")
        assert old_ones(start(database, config_of("echo", "new"))) == {"echo": release}


def test_first_start_without_config_file_keeps_old_defaults(tmp_path):
    with opened(tmp_path, 6) as database:
        start(database, config_of())
        assert old_ones(start(database, config_of("echo", "new"))) == {"echo": "0.1"}


def test_defaults_key_overrides_record_and_removed_agent_is_forgotten(tmp_path):
    with opened(tmp_path, 6) as database:
        config = start(database, config_of("echo", "clerk", more='defaults = "0.3"'))
        assert old_ones(config) == {"echo": "0.1"}
        KeptDefaults(database).forget_agent("echo")
        config = start(database, config_of("echo", "new", more='defaults = "0.2"'))
        assert old_ones(config) == {"new": "0.2"}


@pytest.mark.parametrize("number", [6, 9])
def test_builtin_agent_reusing_old_name_gets_new_defaults(tmp_path, number):
    with opened(tmp_path, number) as database:
        start(database, config_of("echo", "clerk"))
        config = start(database, config_of("echo", "clerk", more='builtin = "assistant"'))
    assert list(old_ones(config)) == ["echo"]


def test_v0_1_home_opened_by_v0_3_keeps_v0_3_behavior(tmp_path):
    kept = "INSERT INTO kept_defaults VALUES ('agent', 'echo'), ('agent', 'clerk')"
    with written_by_0_3(tmp_path, KEPT_DEFAULTS, kept) as database:
        KeptDefaults(database).forget_agent("clerk")
        echo, *others = start(database, config_of("echo", "clerk", "new")).agents
    found = echo.release_defaults
    assert (found.release, found.overlaps, found.reads_attachments) == ("0.1", False, True)
    assert echo.has_renewing_clock
    assert [spec.defaults for spec in others] == [None, None]


def test_v0_1_home_opened_only_by_v0_3_command_keeps_its_defaults(tmp_path):
    kept = "INSERT INTO kept_defaults VALUES ('home', ''), ('agent', 'echo')"
    with written_by_0_3(tmp_path, KEPT_DEFAULTS, kept) as database:
        assert old_ones(start(database, config_of("echo", "clerk"))) == {"echo": "0.1+0.3"}


def test_home_where_v0_3_only_added_agent_gets_new_defaults(tmp_path):
    unstarted = ("DROP TABLE store_tables", "DROP TABLE peer_support")
    records = next(table for table in TABLES if "agent_records" in table)
    with written_by_0_3(tmp_path, *unstarted, records) as database:
        assert old_ones(start(database, config_of("echo"))) == {}


def with_key(key, *agents):
    """Return a configuration in which each agent, and the route `a`, has the key `defaults`."""
    line = f'defaults = "{key}"\n' if key else ""
    text = "".join(f'[[agents]]\nname = "{name}"\n{line}' for name in agents)
    return config_of(more=text + ROUTE.format("a") + line)


def keys_of(config):
    things = (*config.agents, *config.section(RouterConfig).routes)
    return {item.name: item.defaults for item in things}


@pytest.mark.parametrize(("key", "meant"), [("0.2", "0.3"), ("0.1", "0.1+0.3")])
def test_defaults_key_written_under_v0_3_keeps_meaning_until_edited(tmp_path, key, meant):
    names = ("echo", "clerk", "never_ran")
    with written_by_0_3(tmp_path, KEPT_DEFAULTS) as database:
        with database.transaction():
            database.execute("INSERT INTO agent_modules VALUES ('added', 'cid', 0)")
        kept = dict.fromkeys((*names, "a"), meant)
        assert keys_of(start(database, with_key(key, *names, "added"))) == kept | {"added": key}
        start(database, config_of())
        assert keys_of(start(database, with_key(key, *names, "new"))) == kept | {"new": key}

        KeptDefaults(database).forget_agent("clerk")
        assert keys_of(start(database, with_key(None, "echo"))) == {"echo": None, "a": None}
        found = keys_of(start(database, with_key(key, *names)))
    assert found == dict.fromkeys(kept, key) | {"never_ran": meant}


def test_defaults_key_added_later_to_v0_3_home_selects_its_release(tmp_path):
    with written_by_0_3(tmp_path, KEPT_DEFAULTS) as database:
        start(database, with_key(None, "echo"))
        later = with_key("0.2", "echo", "clerk")
        assert KeptDefaults(database).apply(later) == start(database, later)
        assert [spec.defaults for spec in start(database, later).agents] == ["0.2", "0.2"]


def test_builtin_agent_defaults_key_written_under_v0_3_keeps_meaning(tmp_path):
    with written_by_0_3(tmp_path, KEPT_DEFAULTS) as database:
        config = config_of("helper", more='builtin = "assistant"\ndefaults = "0.2"')
        assert old_ones(start(database, config)) == {}


def test_tokens_and_webhook_of_v0_2_home_keep_old_defaults(tmp_path):
    webhook = '[notify]\nwebhook = "https://example.org/hook"\n'
    with opened(tmp_path, 9) as database:
        with database.transaction():
            database.execute("DROP TABLE clients")
            database.execute("CREATE TABLE clients AS SELECT 'editor' AS name")
        assert start(database, config_of("clerk", more=webhook)).section(NotifyConfig).is_brief
        config = start(database, config_of("clerk", more=webhook + 'defaults = "0.3"'))
        assert not config.section(NotifyConfig).is_brief
        assert KeptDefaults(database).release_of(TOKEN, "editor") == "0.2"


def test_first_start_without_config_file_keeps_key_meaning_for_existing_agents(tmp_path):
    with written_by_0_3(tmp_path, KEPT_DEFAULTS) as database:
        start(database, config_of())
        config = start(database, with_key("0.2", "echo", "new"))
    assert old_ones(config) == {"new": "0.2"}


@pytest.mark.parametrize("number", [6, 9])
def test_defaults_key_selects_release_in_home_never_opened_by_v0_3(tmp_path, number):
    with opened(tmp_path, number) as database:
        config = start(database, with_key("0.1", "echo"))
    assert keys_of(config) == {"echo": "0.1", "a": "0.1"}


def test_database_without_tables_has_no_kept_defaults():
    with closing(Database.open(":memory:", schemas=())) as database:
        assert old_ones(start(database, config_of("echo"))) == {}


def test_two_kept_defaults_instances_preserve_each_others_rows(tmp_path):
    with opened(tmp_path, 9) as database:
        start(database, config_of("echo", "clerk"))
        of_agents, of_tokens = KeptDefaults(database), KeptDefaults(database)
        of_tokens.keep(TOKEN, "editor", "0.2")
        of_agents.forget_agent("echo")
        assert KeptDefaults(database).release_of(TOKEN, "editor") == "0.2"
        assert old_ones(start(database, config_of("echo", "clerk"))) == {"clerk": "0.2"}


def test_every_defaults_value_has_release_entry():
    assert set(get_args(Defaults)) == BY_RELEASE.keys()
