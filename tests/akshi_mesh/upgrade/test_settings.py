"""What the upgrade writes for each old default, and what it says."""

import json
import tomllib

import pytest

from akshi_mesh.features.consumers.sizing import BatchSizer
from akshi_mesh.features.deploy.ceiling import DeployCeiling
from sync.storage.migrations import mark_old_home
from tests.akshi_mesh.upgrade.old_home import ASSISTANT, ECHO, OldHome

COMPONENT = '[[agents]]\nname = "echo"\n'
OF_0_1 = ("agent 0.1", "echo")
OF_0_2 = ("agent 0.2", "echo")
ALL_FEATURES = {"gc", "exceptions", "function-references"}


def started(tmp_path, text, *marks, **options):
    (spec,) = OldHome(tmp_path, text, *marks, **options).start().agents
    return spec


@pytest.mark.parametrize(
    ("key", "marks", "is_of_0_1", "is_of_0_2"),
    [
        ("", [], False, False),
        ("", [OF_0_1], True, True),
        ("", [OF_0_2], False, True),
        ("", [("home 0.1", "")], True, True),
        ("", [("home 0.2", "")], False, True),
        ("", [("agent", "echo")], True, False),
        ("", [("agent 0.1", "other")], False, False),
        ("0.1", [], True, True),
        ("0.2", [OF_0_1], False, True),
        ("0.3", [OF_0_1], False, False),
        ("0.1+0.3", [], True, False),
        ("0.1", [("agent=0.1", "echo")], True, False),
        ("0.2", [("agent=0.2 0.3", "echo")], False, False),
        ("0.1", [("keys 0.3", "")], True, False),
        ("0.2", [("keys 0.3", "")], False, False),
    ],
)
def test_agent_keeps_the_behavior_of_its_release(tmp_path, key, marks, is_of_0_1, is_of_0_2):
    old = OldHome(tmp_path, ECHO + (f'defaults = "{key}"\n' if key else ""), *marks)
    (spec,) = old.start().agents
    assert (spec.keeps_slots, spec.workers, bool(spec.description)) == (is_of_0_1, 1, is_of_0_1)
    assert spec.renews_fuel is spec.renews_clock is spec.needs("model") is not is_of_0_2
    assert "defaults" not in old.written("echo")
    assert old.start().agents == (spec,)


def test_agent_approved_after_the_home_was_marked_has_no_old_defaults(tmp_path):
    assert not started(tmp_path, ECHO, ("home 0.1", ""), approved=["echo"]).keeps_slots


def test_builtin_agent_has_no_old_defaults(tmp_path):
    assert not started(tmp_path, ASSISTANT, ("home 0.1", "")).keeps_slots


def test_empty_description_would_publish_the_docstring_and_is_replaced(tmp_path):
    assert started(tmp_path, ECHO + 'description = ""\n', OF_0_1).description == "The agent echo."


@pytest.mark.parametrize(
    ("text", "limits"),
    [
        (ECHO, {"fuel": 10**10, "wall_clock_s": 30}),
        (ECHO + "default_limits.fuel = 7\n", {"fuel": 7, "wall_clock_s": 30}),
        (ECHO + "tier = 2\n", {"wall_clock_s": 300}),
        (COMPONENT + 'url = "https://a.example/"\n', {"fuel": 10**10, "wall_clock_s": 3_600}),
    ],
)
def test_limits_for_the_whole_task_have_their_old_values(tmp_path, text, limits):
    old = OldHome(tmp_path, text, OF_0_2)
    old.start()
    assert old.written("echo")["limits"] == limits


@pytest.mark.parametrize(
    "limits",
    [
        "limits.workers = 3\nlimits.fuel = 5\n",
        "limits = { workers = 3, fuel = 5 }\n",
        "[agents.limits]\nworkers = 3\nfuel = 5\n",
    ],
)
def test_settings_and_comments_of_the_owner_stay(tmp_path, limits):
    text = f'# Mine.\n{ECHO}description = "Echoes."  # short\noptional = []\n{limits}\n{ASSISTANT}'
    old = OldHome(tmp_path, text, OF_0_1)
    spec = old.start().agent("echo")
    assert (spec.workers, spec.fuel, spec.wall_clock_s) == (3, 5, 30)
    assert (spec.description, spec.optional) == ("Echoes.", ())
    assert old.file.read_text().startswith(f'# Mine.\n{ECHO}description = "Echoes."  # short\n')
    assert old.copies() == [text]


@pytest.mark.parametrize(("used", "written"), [("gc", ("gc",)), (None, ())])
def test_component_gets_the_features_that_it_has_used(tmp_path, used, written):
    old = OldHome(tmp_path, COMPONENT, OF_0_1, approved=["echo"])
    if used:
        old.insert("agent_features", "echo", used)
    assert old.start().agent("echo").wasm_features == written


def test_component_keeps_all_features_if_its_use_was_never_recorded(tmp_path):
    spec = started(tmp_path, COMPONENT, OF_0_1, ("home 0.1", ""), approved=["echo"])
    assert set(spec.wasm_features) == ALL_FEATURES


@pytest.mark.parametrize(
    ("key", "mark", "words"),
    [
        ("large_responses = false", "small-responses", "over 1 MiB"),
        ("decode_gzip_files = true", "decoded-gzip", "compressed"),
        ("entry_fields = 7", "seven-fields", "ten dataclass fields"),
    ],
)
@pytest.mark.parametrize("way", ["key", "mark", "neither"])
def test_agent_that_loses_an_old_setting_is_named(tmp_path, capsys, key, mark, words, way):
    granted = "capabilities = { http_fetch = true, journal = true }\n"
    marks = [(mark, "echo")] if way == "mark" else []
    old = OldHome(tmp_path, ECHO + granted + (key if way == "key" else ""), *marks)
    old.start()
    assert (words in capsys.readouterr().err) is (way != "neither")
    assert old.written("echo").keys() == {"name", "source", "capabilities", "utc"}


@pytest.mark.parametrize("has_keys", [False, True])
def test_route_and_webhook_that_lose_old_defaults_are_named(tmp_path, capsys, has_keys):
    key = 'defaults = "0.1"\n' if has_keys else ""
    text = f'[notify]\nwebhook = "https://a.example/"\n{key}'
    text += f'[[router.routes]]\nname = "home"\nprovider = "ollama"\nmodel = "m"\n{key}'
    old = OldHome(
        tmp_path, text, *([] if has_keys else [("route 0.1", "home"), ("webhook 0.1", "")])
    )
    old.start()
    said = capsys.readouterr().err
    assert "model home: now" in said
    assert "[notify]: the webhook" in said
    assert "defaults" not in old.file.read_text()


def test_whole_batches_are_dropped_from_the_file_and_the_stored_sizes(tmp_path, capsys):
    text = ECHO + "capabilities.journal = true\n"
    text += '[agents.schedule]\non_journal = "echo"\nentries = true\nwhole_batches = true\n'
    old = OldHome(tmp_path, text, is_old=False)
    row = {"limit": 8, "was_whole": True, "was_limited": False}
    old.insert("consumer_sizing", "echo", json.dumps(row))
    with old.database() as database, database.transaction():
        mark_old_home(database)
    old.start()
    ((stored,),) = old.rows("SELECT json FROM consumer_sizing")
    assert (json.loads(stored), BatchSizer.parse(stored).limit) == ({"limit": 8}, 8)
    assert "whole_batches" not in old.file.read_text()
    assert "agent echo: its batches are now sized" in capsys.readouterr().err


def test_agent_is_told_about_safer_defaults_of_its_schedule_and_servers(tmp_path, capsys):
    text = ECHO + 'capabilities = { inference = true, mcp = true }\nschedule.every = "1h"\n'
    text += '[[agents.mcp_servers]]\nname = "crm"\nurl = "https://a.example/mcp"\n'
    OldHome(tmp_path, text).start()
    said = capsys.readouterr().err
    assert "agent echo: its scheduled runs now wait" in said
    assert "agent echo: now asks before it calls a tool that crm declares" in said


def test_assistant_gains_labels_but_no_switch(tmp_path, capsys):
    spec = started(tmp_path, ASSISTANT + "show_steps = true\n")
    assert (spec.grant_tools, spec.long_jobs, spec.summarize) == (False, False, False)
    assert (spec.timezone, spec.show_steps) == ("", True)
    assert spec.labels is not None
    assert "new tools" not in capsys.readouterr().err


def test_assistant_in_a_new_home_is_left_alone(tmp_path):
    old = OldHome(tmp_path, ASSISTANT, is_old=False)
    assert old.start().agent("helper").grant_tools
    assert (old.file.read_text(), old.copies()) == (ASSISTANT, [])


def test_assistant_keeps_labels_off_if_the_owner_says_so(tmp_path):
    assert started(tmp_path, ASSISTANT + "labels = false\n").labels is None


def test_other_builtin_agents_stay_without_labels(tmp_path):
    assert started(tmp_path, ASSISTANT.replace("assistant", "documents")).labels is None


@pytest.mark.parametrize("has_edition", [False, True])
def test_assistant_without_edition_is_told_what_changes(tmp_path, capsys, has_edition):
    text = ASSISTANT + ('edition = "0.7"\n' if has_edition else "")
    text += 'grant_tools = true\nmemory = true\ntimezone = "UTC"\nlabels = {}\n'
    text += "capabilities = { filesystem = true, database = true }\n"
    text += f'filesystem = {{ allowed = ["{tmp_path}/notes"], writable = ["{tmp_path}/notes"] }}\n'
    old = OldHome(tmp_path, text)
    old.start()
    said = capsys.readouterr().err
    tools = ("find_files", "edit_note", "set_reminder", "recall")
    for words in (*tools, "no longer asks for approval", "memory review"):
        assert (words in said) is not has_edition
    assert "edition" not in old.written("helper")


@pytest.mark.parametrize(
    ("text", "memory_mb"),
    [
        (ECHO, 64),
        (COMPONENT, 16),
        (ECHO + "tier = 2\n", 512),
        (ECHO + "tier = 2\ndefault_limits = { memory_mb = 2048 }\n", 2_048),
        (ECHO + "limits.memory_mb = 32\n", 32),
    ],
)
def test_deployed_agent_keeps_its_limits(tmp_path, text, memory_mb):
    old = OldHome(tmp_path, text)
    old.insert("agent_records", "echo", "deployer", '["did:key:z", "echo/1"]')
    (spec,) = old.start().agents
    assert (spec.memory_mb, spec.fuel, spec.scratch_mb) == (memory_mb, 10**10, 64)


def test_own_agent_gets_the_new_limits_without_an_edit(tmp_path, capsys):
    text = ECHO + "utc = false\n"
    old = OldHome(tmp_path, text)
    assert old.start().agent("echo").memory_mb == 256
    assert "agent echo: now has the higher default" in capsys.readouterr().err
    assert (tomllib.loads(old.file.read_text()), old.copies()) == (tomllib.loads(text), [])


def test_deploy_rule_keeps_its_limits(tmp_path):
    old = OldHome(tmp_path, "")
    rule = DeployCeiling(b"k", "", limits=frozenset({"memory_mb=128"}))
    old.insert("deploy_rights", b"k", rule.encode())
    old.start()
    ((record,),) = old.rows("SELECT record FROM deploy_rights")
    rule = DeployCeiling.decode(record)
    assert (rule.limit("memory_mb", 1), rule.limit("fuel", 1)) == (128, 10**10)
    assert (rule.limit("memory_mb", 2), rule.limit("scratch_mb", 2)) == (2_048, 64)


@pytest.mark.parametrize(
    ("mark", "disabled"),
    [(("client 0.2", "old"), ["old"]), (("home 0.2", ""), ["chosen", "old"])],
)
def test_token_of_0_2_gets_no_images(tmp_path, capsys, mark, disabled):
    old = OldHome(tmp_path, "", mark)
    for name in ("old", "chosen"):
        old.insert("clients", name, b"hash", "[]", "[]", None, None, 1_800_000_000_000, 0)
    old.start()
    assert [name for (name,) in old.rows("SELECT * FROM clients_without_images")] == disabled
    assert "token chosen: " in capsys.readouterr().err


def test_unmarked_token_from_before_the_images_option_gets_no_images(tmp_path):
    old = OldHome(tmp_path, "")
    old.insert("clients", "old", b"hash", "[]", "[]", None, None, 1_798_310_000_000, 0)
    old.start()
    assert old.rows("SELECT * FROM clients_without_images") == [("old",)]


@pytest.mark.parametrize(
    ("text", "keeps_utc"), [(ECHO, True), (ECHO + "tier = 2\n", False), (ASSISTANT, False)]
)
def test_python_agent_in_tier_1_keeps_utc(tmp_path, text, keeps_utc):
    spec = started(tmp_path, text)
    assert spec.utc is keeps_utc
    assert spec.builtin or not spec.timezone
