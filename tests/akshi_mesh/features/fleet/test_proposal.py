"""A fleet invitation proposes permissions, and only `join --accept` grants them.

The registrar is called directly, without a broker.
"""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from akshi_mesh.commands.fleet import commands
from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.features.fleet.invitation import FleetInvitation, Proposal
from akshi_mesh.features.fleet.registrar_client import RegistrarClient
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from sync.storage.database import Database
from tests.akshi_mesh.features.fleet.cli import BROKER, typed  # noqa: F401 - a fixture

RIGHTS = [
    "--allow",
    "a2a:clerk",
    "--deploy",
    "clerk*",
    "--cap",
    "inference",
    "--cap",
    "filesystem:notes",
]
RIGHTS += ["--budget", "2.00USD", "--limit", "workers=4", "--errors"]


@pytest.fixture
def hq(typed, tmp_path, monkeypatch):  # noqa: F811
    typed("fleet", "init", *BROKER, "--name", "acme")
    home = Home(tmp_path / "hq")

    async def ask(client, request, **_):
        with closing(Database.open(str(home.database_path), schemas=())) as database:
            node = StoppedNode(
                home_hooks(), home, lambda: load_config(None, home=home.path), database
            )
            return node.service("fleet").registrar().answer(replace(request, at_ms=client.now_ms()))

    monkeypatch.setattr(RegistrarClient, "ask", ask)
    return typed


def given(run):
    lines = map(json.loads, run("trust", "list", "--json", home="m").splitlines())
    rights = map(json.loads, run("deploy", "rights", "--json", home="m").splitlines())
    return [line for line in lines if line["allow"]], list(rights)


def test_join_grants_proposed_permissions_once_and_only_with_accept(hq):
    line = hq("fleet", "invite", "--tag", "gpu", *RIGHTS).strip()
    assert json.loads(hq("fleet", "status", "--json"))["tags"] == ["registrar"]
    shown = hq("join", line, home="m")
    assert "proposed: members with the tag registrar may use a2a:clerk; their tasks" in shown
    assert (
        "at most: filesystem, inference, 2.00USD a day in total, workers=4; and may read" in shown
    )
    assert given(hq) == ([], [])

    assert "accepted: " in hq("join", line, "--accept", home="m")
    (asks,), (deploys,) = given(hq)
    assert (asks["kind"], asks["tags"], asks["allow"]) == ("fleet", ["registrar"], ["a2a:clerk"])
    assert {"filesystem:notes", "inference"} <= set(asks["caps"])
    assert asks["spend"] == "2.00USD/day"
    assert (deploys["who"], deploys["daily"]) == ("acme --tag registrar", "2.00USD")
    assert (deploys["agents"], deploys["errors"]) == (["clerk*"], True)

    hq("deploy", "deny", "@registrar", home="m")
    assert "accepted before: " in hq("join", line, "--accept", home="m")
    assert given(hq)[1] == [], "a start script brings back nothing that the owner has taken"
    hq("fleet", "init", *BROKER, "--tag", "ops")
    assert json.loads(hq("fleet", "status", "--json"))["tags"] == ["ops", "registrar"]


def test_proposal_for_other_tags_does_not_tag_registrar(hq):
    words = ["--allow", "a2a:*", "--asker", "ci", "--deploy", "clerk", "--deployer", "ops"]
    hq("join", hq("fleet", "invite", *words).strip(), "--accept", home="m")
    (asks,), (deploys,) = given(hq)
    assert (asks["tags"], deploys["who"], deploys["errors"]) == (["ci"], "acme --tag ops", False)
    assert json.loads(hq("fleet", "status", "--json"))["tags"] == []


def test_invalid_proposal_creates_no_invitation(hq):
    for words, why in {
        "--cap inference": "specify what the invitation proposes",
        "--allow clerk": "before the colon",
        "--allow a2a:x --errors": "need --deploy",
        "--allow a2a:x --cap flying": "flying",
        "--allow a2a:x --asker C.I": "tag",
        "--deploy x --limit speed=3": "expected KEY=NUMBER",
        "--deploy x --budget lots": "lots",
        "--deploy x --tag registrar": "other nodes have or can get the tag",
        " ".join(f"--allow a2a:{n:060}" for n in range(40)): "do not fit in an invitation",
    }.items():
        assert why in hq("fleet", "invite", *words.split(), code=2)
    assert not hq("fleet", "invites", "--json")


def test_invitation_with_invalid_proposal_is_rejected_before_joining(hq):
    plain = FleetInvitation.parse(hq("fleet", "invite"))
    assert 6 not in plain.to_value(), "release 0.2 reads a line without a proposal"
    wrong = Proposal(deployers=frozenset("*"), agents=frozenset({"a/b"}))
    assert "expected a name" in hq("join", str(replace(plain, proposal=wrong)), home="m", code=2)
    assert "not in a fleet" in hq("fleet", "status", home="m", code=2)


@pytest.mark.job("long")
@pytest.mark.parametrize(
    ("written", "has_run", "listen"),
    [("", False, "off"), ('listen = "0.0.0.0:5"\n', False, None), ("", True, None)],
)
def test_repeated_join_disables_listening_only_on_new_unconfigured_node(
    hq, tmp_path, monkeypatch, written, has_run, listen
):
    started, home = [], Home(tmp_path / "m")
    monkeypatch.setattr(commands, "_start", lambda _, *, listen: started.append(listen))
    line = hq("fleet", "invite", *RIGHTS).strip()
    hq("join", line, home="m")
    home.config_path.write_text(home.config_path.read_text() + written)
    if has_run:
        home.last_config_path.write_text(str(home.config_path))
    hq("join", line, "--accept", "--start", home="m")
    assert started == [listen]


@pytest.mark.parametrize(("tier", "native"), [("1", []), ("2", ["clerk*"])])
def test_invitation_can_propose_native_code_but_no_mounts(hq, tier, native):
    line = hq("fleet", "invite", *RIGHTS, "--tier", tier).strip()
    assert ("native code" in hq("join", line, "--accept", home="m")) == bool(native)
    _, (deploys,) = given(hq)
    assert (deploys["native_agents"], deploys["mount_agents"]) == (native, [])
