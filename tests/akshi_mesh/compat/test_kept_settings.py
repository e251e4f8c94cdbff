"""Agents keep the old value of a setting only if they never ran with its new default."""

import lzma
from contextlib import closing, contextmanager

import pytest

from akshi_mesh.compat.kept_defaults import KeptDefaults, old_settings
from akshi_mesh.config.load import read_config
from akshi_mesh.storage.tables import TABLES
from sync.storage.database import Database
from tests.akshi_mesh.config.reading import FakeFiles
from tests.releases.nodes import FIXTURES

OF_0_5 = {"decode_gzip_files": True}
OF_0_4 = {"large_responses": False} | OF_0_5


@contextmanager
def migrated(folder, number):
    """Open a node.db of format `number`, in which the agents `echo` and `clerk` have run."""
    file = folder / "node.db"
    file.write_bytes(lzma.decompress((FIXTURES / f"formats/{number}.db.xz").read_bytes()))
    with closing(Database.open(str(file), schemas=TABLES)) as database:
        yield database


def kept_after_start(database, *agents, setting=""):
    """Return the old settings of each agent that has any."""
    text = "".join(f'[[agents]]\nname = "{name}"\n{setting}\n' for name in agents)
    config = read_config(text, file="runtime.toml", files=FakeFiles())
    kept = KeptDefaults(database)
    kept.settle(config)
    specs = kept.apply(config).agents
    return {spec.name: old_settings(spec) for spec in specs if old_settings(spec)}


@pytest.mark.parametrize(
    ("number", "settings"), [(0, OF_0_4), (9, OF_0_4), (11, OF_0_4), (12, OF_0_5), (13, None)]
)
def test_agents_at_the_first_start_keep_the_settings_of_their_home(number, settings, tmp_path):
    expected = {"echo": settings, "never-ran": settings} if settings else {}
    with migrated(tmp_path, number) as database:
        assert kept_after_start(database, "echo", "never-ran") == expected
        assert kept_after_start(database, "echo", "never-ran", "added-later") == expected


@pytest.mark.parametrize(
    ("setting", "left"),
    [("large_responses = true", OF_0_5), ("decode_gzip_files = false", {"large_responses": False})],
)
def test_explicit_setting_overrides_only_its_own_kept_value(setting, left, tmp_path):
    with migrated(tmp_path, 11) as database:
        assert kept_after_start(database, "echo", setting=setting) == {"echo": left}
        assert kept_after_start(database, "echo") == {"echo": OF_0_4}


def test_builtin_agent_keeps_no_old_settings(tmp_path):
    with migrated(tmp_path, 11) as database:
        assert kept_after_start(database, "assistant", setting='builtin = "assistant"') == {}


def test_removing_an_agent_forgets_its_settings(tmp_path):
    with migrated(tmp_path, 11) as database:
        kept_after_start(database, "echo", "clerk")
        KeptDefaults(database).forget_agent("echo")
        assert kept_after_start(database, "echo", "clerk") == {"clerk": OF_0_4}


READER = 'source = "a.py"\ncapabilities.journal = true'


def test_journal_readers_of_release_0_9_keep_seven_fields(tmp_path):
    kept = {"echo": {"entry_fields": 7}}
    with migrated(tmp_path, 18) as database:
        assert kept_after_start(database, "echo", setting=READER) == kept
        assert kept_after_start(database, "echo", "added-later", setting=READER) == kept
        assert kept_after_start(database, "echo", setting=f"{READER}\nentry_fields = 10") == {}


@pytest.mark.parametrize("setting", ['source = "a.py"', "capabilities.journal = true"])
def test_seven_fields_are_not_reported_for_an_agent_without_entries_in_python(setting, tmp_path):
    with migrated(tmp_path, 18) as database:
        assert kept_after_start(database, "echo", setting=setting) == {}


def test_agents_of_release_0_10_keep_ten_fields(tmp_path):
    with migrated(tmp_path, 32) as database:
        assert kept_after_start(database, "echo", setting=READER) == {}
