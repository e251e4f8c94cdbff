"""A standing rule is deleted along with the permission that it rests on, and only then."""

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.stale_rules import rules_in_force, stale_rules
from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import changing, delete_stale_rules

BOB = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"
DIDS = {"bob": BOB, "carol": "did:key:zCarol", "self": "did:key:zSelf"}
CONFIG = f"""
[[agents]]
name = "clerk"
source = "clerk.py"
[agents.capabilities]
http_fetch = true
a2a = true
filesystem = true
journal = true
database = true
inference = true
spend = true
mcp = true
[agents.endpoints]
allowed = ["a.example/one", "a.example/two", "*.b.example"]
[agents.peers]
allowed = ["bob/reader", "self/echo"]
[agents.filesystem]
allowed = ["notes", "papers"]
[agents.journals]
allowed = ["stock"]
writable = ["stock"]
[agents.spend]
daily = "1.00EUR"
[[agents.mcp_servers]]
name = "files"
argv = ["/bin/true"]
tools = ["read", "write"]
[agents.approval]
http_fetch = {{ allow = ["POST https://a.example", "GET https://x.b.example with payment"] }}
a2a = {{ allow = ["send {BOB}/reader"] }}
filesystem = {{ allow = ["read-file /notes/a b.md"] }}
journal = {{ allow = ["append", "append stock"] }}
database = {{ allow = ["query"] }}
inference = {{ allow = ["prompt home"] }}
spend = {{ allow = ["charge shop by ledger"] }}
mcp = {{ allow = ["call-tool files/write"] }}
[agents.labels]
allow = ["PUT https://a.example", "send self/echo", "call-tool files/read to *"]
trusted = ["files:/papers"]
"""
PAYING = "GET https://x.b.example with payment"
POSTING = {"POST https://a.example", "PUT https://a.example"}
# The new values by key, of which None removes its key, and the rules that must go.
CHANGES = [
    ({"capabilities.http_fetch": None, "endpoints": None}, {*POSTING, PAYING}),
    ({"endpoints.allowed": ["a.example/two", "x.b.example"]}, set()),
    ({"endpoints.allowed": ["GET a.example", "*.b.example"]}, POSTING),
    ({"endpoints.allowed": ["a.example"]}, {PAYING}),
    ({"peers.allowed": ["self/echo", "carol/reader"]}, {f"send {BOB}/reader"}),
    ({"peers.allowed": ["bob/*"]}, {"send self/echo"}),
    ({"filesystem.allowed": ["other/notes", "papers"]}, {"read-file /notes/a b.md"}),
    ({"filesystem.allowed": ["notes"]}, {"files:/papers"}),
    ({"journals.writable": None}, {"append stock"}),
    ({"capabilities.journal": None}, {"append"}),
    ({"capabilities.database": None}, {"query"}),
    ({"capabilities.inference": None}, {"prompt home"}),
    ({"spend": None}, {"charge shop by ledger", PAYING}),
    ({"mcp_servers": None}, {"call-tool files/write", "call-tool files/read to *"}),
]


@pytest.fixture
def path(tmp_path):
    for folder in ("notes", "papers", "other/notes"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "clerk.py").touch()
    (tmp_path / "runtime.toml").write_text(CONFIG)
    return tmp_path / "runtime.toml"


def written_rules(path):
    (agent,) = ConfigEdit(path).get(("agents",))
    lists = [rule["allow"] for rule in agent["approval"].values()]
    return {rule for rules in (*lists, *agent["labels"].values()) for rule in rules}


def apply(edit, values):
    for key, value in values.items():
        key_path = (*edit.agent("clerk"), *key.split("."))
        if value is None:
            edit.remove(key_path)
        else:
            edit.set(key_path, value)


def edit_by_hand(path, values):
    edit = ConfigEdit(path)
    apply(edit, values)
    path.write_text(edit.text)
    return edit.check().agents


@pytest.mark.parametrize(("values", "gone"), CHANGES)
def test_saved_edit_deletes_exactly_the_rules_that_lose_their_permission(path, values, gone):
    before = written_rules(path)
    with changing(path) as edit:
        apply(edit, values)
    assert written_rules(path) == before - gone
    assert set(edit.dropped_rules) == gone


@pytest.mark.parametrize(("values", "gone"), CHANGES)
def test_edit_by_hand_loses_the_same_rules_at_a_reload(path, values, gone):
    before = written_rules(path)
    running = ConfigEdit(path).check().agents
    notes = delete_stale_rules(path, stale_rules(running, edit_by_hand(path, values), {}))
    assert written_rules(path) == before - gone
    assert len(notes) == len(gone)


@pytest.mark.parametrize(("values", "gone"), CHANGES)
def test_edit_by_hand_takes_the_same_rules_out_of_force_at_a_start(path, values, gone):
    def in_force(agents):
        return {rule.text for rule in rules_in_force(agents[0], DIDS)}

    before = in_force(ConfigEdit(path).check().agents)
    assert before == written_rules(path)
    if "other/notes" in values.get("filesystem.allowed", ()):
        gone = set()  # a start cannot tell another folder of this name from a home that has moved
    assert in_force(edit_by_hand(path, values)) == before - gone


def test_entry_for_public_hosts_does_not_keep_the_rule_for_a_private_address(path):
    rule = "POST https://localhost"
    allowed = ["private https://localhost", "https://localhost"]
    edit_by_hand(path, {"endpoints.allowed": allowed, "labels.allow": [rule]})
    with changing(path) as edit:
        apply(edit, {"endpoints.allowed": allowed[1:]})
    assert edit.dropped_rules == (rule,)


def test_rule_that_no_page_lists_does_not_return_with_its_capability(path):
    edit_by_hand(path, {"capabilities.database": None})
    with changing(path) as edit:
        apply(edit, {"capabilities.database": True})
    assert "query" not in written_rules(path)


def test_file_that_cannot_be_written_gets_a_note_and_does_not_stop_the_reload(path, monkeypatch):
    def refuse(_):
        raise UsageError("read-only file system")

    running = ConfigEdit(path).check().agents
    in_file = edit_by_hand(path, {"capabilities.database": None})
    monkeypatch.setattr(ConfigEdit, "write", refuse)
    (note,) = delete_stale_rules(path, stale_rules(running, in_file, {}))
    assert "should be deleted by hand: read-only" in note
