"""Only the owner's own nodes can state the origin of a part, which then has that origin's label."""

import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.labels.port import LabelAdapter
from identity.keys import Did
from sandbox.agents.labelling import LabelTracker
from sandbox.capabilities.labels import TaskLabel
from sandbox.rules.labels import ATTACHMENT, CLEAN, NO_EXIT, Label, LabelRules
from sandbox.rules.names import CLIENT
from sandbox.rules.origins import with_origin
from sync.storage.database import MEMORY, Database
from tests.sandbox.fakes import task

NODES = {name: name.encode().ljust(32) for name in ("self", "laptop", "operator", "bob")}
CLEAN_TASK, TAINTED_TASK, UNSEALED_TASK, UNKNOWN_TASK = (bytes([n]) * 32 for n in range(11, 15))
TAINT = Label.from_outside("https://a.example")
AS_ATTACHMENT = Label.unknown(ATTACHMENT)
QUOTE = {"text": "https://a.example/x", "filename": "quote.txt"}


def name_of(key):
    return key.decode().strip()


def tracked(part, *, node="self", agent="", client="", rules=None):
    """Return the label and the typed text of a task with one part, from `agent` on `node`."""
    message = json.dumps({"parts": [part]})
    received = SimpleNamespace(peer=NODES[node], message=message)
    with closing(Database.open(MEMORY, schemas=())) as database:
        context = SimpleNamespace(
            database=database,
            task_erased=[],
            me=NODES["self"],
            did=Did(NODES["self"]),
            name_of=name_of,
            trust=SimpleNamespace(is_own_device=lambda key: key == NODES["laptop"]),
            approvals=SimpleNamespace(may_vote=lambda _: node != "bob"),
            tasks=SimpleNamespace(
                received=SimpleNamespace(get=lambda _: received),
                sent=SimpleNamespace(client_of=lambda _: client),
            ),
        )
        port = LabelAdapter(context, tuple)
        port.keep(CLEAN_TASK, TaskLabel(CLEAN), conversation=b"other")
        port.keep(TAINTED_TASK, TaskLabel(TAINT), conversation=b"other")
        port.keep(UNSEALED_TASK, TaskLabel(CLEAN))
        sender = f"{Did(NODES[node])}/{agent}".rstrip("/")
        spec = SimpleNamespace(labels=rules, world=None)
        tracker = LabelTracker(task(message_json=message, sender=sender), port, lambda: spec)
        return tracker.label, tracker.user_text_for(NO_EXIT, 1)


@pytest.mark.parametrize("node", ["self", "laptop"])
@pytest.mark.parametrize(
    ("origin", "label"),
    [
        ("owner", CLEAN),
        ("location", Label(private=frozenset({"location"}))),
        (CLEAN_TASK.hex(), CLEAN),
        (TAINTED_TASK.hex(), TAINT),
        (task().id.hex(), CLEAN),
        (UNSEALED_TASK.hex(), AS_ATTACHMENT),
        (UNKNOWN_TASK.hex(), AS_ATTACHMENT),
        ("clean", AS_ATTACHMENT),
        (["owner"], AS_ATTACHMENT),
        ("", AS_ATTACHMENT),
    ],
)
def test_part_from_the_owner_has_its_origins_label_and_is_not_typed(node, origin, label):
    assert tracked(with_origin(QUOTE, origin), node=node) == (label, "")


def test_part_with_an_origin_is_not_typed_without_a_file_name_either():
    assert tracked(with_origin({"text": "x"}, TAINTED_TASK.hex())) == (TAINT, "")


@pytest.mark.parametrize("origin", ["owner", "location", CLEAN_TASK.hex()])
@pytest.mark.parametrize(
    "sender",
    [
        {"node": "bob"},
        {"node": "operator"},
        {"client": "app"},
        {"node": "laptop", "agent": f"{CLIENT}app"},
    ],
    ids=["peer", "operator", "client", "device's client"],
)
def test_origin_from_anyone_else_is_ignored_even_if_they_are_trusted(sender, origin):
    rules = LabelRules(trusted=("peer:bob", "client:self/app", "client:laptop/app"))
    assert tracked(with_origin(QUOTE, origin), rules=rules, **sender) == (AS_ATTACHMENT, "")


def test_origin_from_an_agent_is_ignored():
    label, typed = tracked(with_origin(QUOTE, "owner"), node="laptop", agent="clerk")
    assert (label, typed) == (Label.unknown("agent:laptop/clerk"), "")


def test_owner_can_declare_locations_public():
    rules = LabelRules(public=("location",))
    assert tracked(with_origin(QUOTE, "location"), rules=rules) == (CLEAN, "")


def test_trusting_a_source_does_not_clean_an_inherited_label():
    rules = LabelRules(trusted=("https://a.example", ATTACHMENT))
    assert tracked(with_origin(QUOTE, TAINTED_TASK.hex()), rules=rules) == (TAINT, "")
