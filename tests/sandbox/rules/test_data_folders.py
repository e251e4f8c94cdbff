"""The rules for mounted data folders."""

import random
from dataclasses import replace

import pytest

from identity.trust import Capability, CapRight
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import Allow, Deny
from sandbox.capabilities.filesystem import ReadFile
from sandbox.errors import MalformedInput
from sandbox.rules.approvals import ApprovalRule, RiskTable
from sandbox.rules.data_folders import advice, error_class, label_of, public_failure, why_refused
from sandbox.rules.labels import LabelRules
from sandbox.rules.permissions import Permissions

MOUNTS = ("/srv/patients", "/srv/labs")
AGENT = AgentSpec(
    "stats",
    "",
    source="/a.py",
    tier=2,
    capabilities=frozenset({Capability.FILESYSTEM}),
    filesystem_allowed=(*MOUNTS, "/srv/my notes", "/srv/lib", "/srv/.old", "/"),
    filesystem_mounted=MOUNTS,
    labels=LabelRules(),
)
FRAME = 'Traceback (most recent call last):\n  File "a.py", line 1, in answer\n    read()\n'


def party(*caps, **facts):
    return Permissions("bob", frozenset(map(CapRight.parse, caps)), **facts)


@pytest.mark.parametrize(
    "change",
    [
        {"tier": 1},
        {"command": ("python",)},
        {"capabilities": frozenset()},
        {"labels": None},
        *({"filesystem_mounted": (path,)} for path in ("/srv/other", "/srv/lib", "/srv/.old", "/")),
        {"approval": {Capability.FILESYSTEM: ApprovalRule("always")}},
    ],
)
def test_settings_that_forbid_a_mount(change):
    with pytest.raises(MalformedInput) as refused:
        replace(AGENT, **change)
    assert refused.value.key == "filesystem.mounted"


def test_every_party_needs_every_folder():
    allowed = [party("filesystem"), party("filesystem:patients", "filesystem:labs")]
    assert why_refused(AGENT, MOUNTS, allowed, RISKS) == ""
    for lacking in (party("journal"), party("filesystem:labs"), party("filesystem", gone="left")):
        assert "/patients" in why_refused(AGENT, MOUNTS, [*allowed, lacking], RISKS)
    why = why_refused(AGENT, MOUNTS, [party("filesystem:patients", hint="trust")], RISKS)
    assert why.endswith("trust --cap filesystem:labs")
    assert "/srv" not in why
    assert why_refused(AGENT, MOUNTS, [party()], RISKS).endswith("has mounted")


def test_process_with_a_revoked_mount_serves_nobody():
    assert "/labs" in why_refused(replace(AGENT, filesystem_mounted=MOUNTS[:1]), MOUNTS, (), RISKS)


@pytest.mark.parametrize("read", ["filesystem.read-file", "filesystem.list-files"])
def test_risk_that_needs_approval_refuses_the_task(read):
    assert "[risk]" in why_refused(AGENT, MOUNTS, (), RiskTable.read({read: "high"}, over=RISKS))


@pytest.mark.parametrize(
    ("path", "verdict"), [("/labs/.env", Deny), ("/labs/a.csv", Allow), ("/my notes/.env", Allow)]
)
def test_sdk_refuses_only_what_a_mount_blanks(path, verdict):
    assert isinstance(ReadFile.read(path).decide(AGENT, None), verdict)


def test_label_has_each_folder_that_the_owner_did_not_exempt():
    label = label_of(MOUNTS, LabelRules(public=("files:/labs",)))
    assert label.private == {"files:/patients"}
    assert label.outside == {"files:/patients", "files:/labs"}


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (f"{FRAME}KeyError: a\n\nDuring handling:\n\n{FRAME}lib.Invalid: Alice", "lib.Invalid"),
        (f"{FRAME}    read…Bob\nAlice\n", "an error"),
        (f"{FRAME}Alice is ill", "an error"),
        ("TypeError: Alice", "TypeError"),
        ("Alice: ill", "an error"),
        ("not-allowed: Alice", "not-allowed"),
    ],
)
def test_error_class(text, kind):
    assert error_class(text) == kind


def test_error_class_ignores_any_message():
    rng = random.Random(1)
    for _ in range(500):
        message = "".join(rng.choices(["Alice", "Error", "\n", "\r", "  ", ":", "…"], k=12))
        assert error_class(f"{FRAME}KeyError: {message}") == "KeyError"


def test_only_known_codes_keep_their_text():
    assert public_failure("stats", "invalid-input", "age: wrong") == "age: wrong"
    for code in ("guest-error", "invalid-result", "worker-fault", "new"):
        assert "Alice" not in public_failure("stats", code, "Alice")


@pytest.mark.parametrize(
    ("why", "remedy"),
    [
        ("No such file: '/my notes/a'", "allow stats 'filesystem:/srv/my notes' --mount"),
        ("FileNotFoundError: /srv/labs/a", "as /labs"),
        ("Permission denied: '/labs/a'", "chmod -R a+rX /srv/labs"),
        ("unable to open database file", "WAL"),
    ],
)
def test_advice_names_the_remedy(why, remedy):
    assert remedy in advice(AGENT, why)


def test_advice_for_an_import_has_no_host_path_and_is_given_once():
    why = "No such file: /labs/a"
    why += advice(AGENT, why, is_import=True)
    assert why.endswith("open /labs in answer()")
    assert advice(AGENT, why) == ""


def test_only_a_database_gets_advice_about_its_journal_mode():
    assert "WAL" not in advice(AGENT, "Permission denied: '/labs/a'")


def test_other_errors_get_no_advice():
    assert advice(AGENT, "could not mount /labs: Permission denied") == ""
    assert advice(AGENT, "KeyError: /labs") == advice(AGENT, "No such file: a.csv") == ""
