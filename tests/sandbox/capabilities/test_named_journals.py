"""The gate's rules for journals that an agent uses by name."""

import json
import random
from dataclasses import replace

import pytest

from identity.keys import Did
from identity.trust import Capability, CapRight, Scope, TrustStore
from sandbox.agent_spec import fingerprint
from sandbox.capabilities import RISKS, journal, named_journals
from sandbox.capabilities.base import (
    THREAD_MS,
    Allow,
    Deny,
    NeedApproval,
    Rules,
    Unreadable,
)
from sandbox.capabilities.labels import JOURNAL
from sandbox.errors import ActFailed, FaultCode, MalformedInput, PortRefused
from sandbox.rules.endpoint import WEB, EndpointRule
from sandbox.rules.journal_grants import rules_for_unattended
from sandbox.rules.labels import CLEAN, LabelRules
from sandbox.rules.remedies import allow_command
from tests.sandbox.capabilities.flow_helpers import BOB
from tests.sandbox.capabilities.journal_calls import (
    BARE,
    OUTSIDE,
    PATHS,
    PRIVATE,
    READER,
    READS,
    SHARED,
    WRITER,
    context,
    posted,
    request,
    verdict,
)
from tests.sandbox.fakes import asked, task


@pytest.mark.parametrize("path", PATHS)
def test_agent_needs_a_grant_for_exactly_that_journal(path):
    assert isinstance(verdict(WRITER, request(path)), Allow)
    assert isinstance(verdict(BARE, request(path)), Deny)
    assert isinstance(verdict(WRITER, request(path), newer=Rules(BARE, RISKS)), Deny)
    for name in ("Log", "log2", "clerk"):
        assert isinstance(verdict(WRITER, request(path, name)), Deny)


def test_named_journal_does_not_grant_the_agents_own():
    assert verdict(WRITER, asked(1, "journal.read", ("", 1))).code is FaultCode.CAPABILITY_DENIED
    assert journal.covers(WRITER) == ("log (writable)",)
    assert journal.covers(READER) == ("log",)


def test_refusal_gives_the_command_that_allows_the_call():
    command = "akshi-node agents allow clerk journal:log"
    assert allow_command(verdict(BARE, request("read")).missing) == command
    assert allow_command(verdict(READER, request("append")).missing) == f"{command} --write"


@pytest.mark.parametrize("path", PATHS)
def test_sender_needs_the_journal_by_name(path):
    for caps in ([], ["journal"], ["journal:other"]):
        reason = verdict(WRITER, request(path), caps).reason
        assert "may not use journal for log here" in reason
        assert reason.endswith("bob --cap journal:log")
    for caps in (["journal:log"], ["journal:*"]):
        assert isinstance(verdict(WRITER, request(path), caps), Allow)
        assert isinstance(verdict(BARE, request(path, "clerk"), caps), Deny)
    assert isinstance(verdict(BARE, request(path, "clerk"), ["journal"]), Allow)


def test_hint_lists_the_other_journals_that_the_sender_lacks():
    agent = replace(READER, journals_allowed=("log", "a", "b"))
    reason = verdict(agent, request("read"), ["journal:a"]).reason
    assert "--cap journal:log --cap journal:b (" in reason


def test_bare_and_named_capabilities_do_not_contain_each_other():
    bare, named = map(CapRight.parse, ("journal", "journal:*"))
    assert Scope.of([bare]).intersection(Scope.of([named])) == Scope()


@pytest.mark.parametrize("cap", ["journal", "journal:log"])
def test_trust_file_keeps_a_journal_capability(cap):
    store = TrustStore().add(Did.parse(BOB).public_key, caps=[CapRight.parse(cap)])
    assert f'"{cap}"' in json.dumps(json.loads(store.to_json()))
    assert TrustStore.from_json(store.to_json()).to_json() == store.to_json()


@pytest.mark.parametrize(
    ("name", "entries", "label", "rule", "expected"),
    [
        ("log", CLEAN, OUTSIDE, "append", NeedApproval),
        ("log", CLEAN, OUTSIDE, "append other", NeedApproval),
        ("log", CLEAN, OUTSIDE, "append log", Allow),
        ("log", CLEAN, PRIVATE, "append", Allow),
        ("log", SHARED, PRIVATE, "append", NeedApproval),
        ("log", SHARED, OUTSIDE, "append", NeedApproval),
        ("log", SHARED, PRIVATE, "append log", Allow),
        ("clerk", CLEAN, OUTSIDE, "append log", Allow),
        ("clerk", SHARED, PRIVATE, "append log", NeedApproval),
        ("clerk", SHARED, PRIVATE, "append", Allow),
    ],
)
def test_append_to_another_journal_needs_its_own_rule(name, entries, label, rule, expected):
    agent = replace(WRITER, capabilities=BARE.capabilities, labels=LabelRules(allow=(rule,)))
    append = request("append", name)
    flow = append.call.flow(agent, context(agent, entries=entries))
    assert isinstance(verdict(agent, append, label=label, exit=flow.exit), expected)
    assert append.call.shown_arguments == (name, "a", "b")


@pytest.mark.parametrize("labels", [None, LabelRules()])
async def test_write_without_labels_makes_the_journal_outside_and_private(labels):
    node = context(replace(WRITER, labels=labels))
    await request("append").call.perform(node, "log")
    marks = [call.args for call in node.ports.labels.mark.call_args_list]
    assert marks == ([] if labels else [("clerk", "journal:log", SHARED)])
    assert node.ports.journals.stage.call_args.kwargs["journal"] == "log"


async def test_own_journal_is_the_same_store_by_name_as_without_one():
    node = context(BARE)
    await request("append", "clerk").call.perform(node, "")
    assert not node.ports.labels.mark.called
    assert request("read", "clerk").call.flow(BARE, node).reads == JOURNAL


@pytest.mark.parametrize("path", READS)
async def test_read_is_charged_to_the_agent_and_answers_with_status_200(path):
    node = context(READER)
    assert json.loads(await request(path).call.perform(node, "log"))["status"] == 200
    node.charge.assert_called_once_with(THREAD_MS)


def test_page_has_100_entries_by_default():
    assert request("read").call.page.limit == 100


@pytest.mark.parametrize("path", READS)
async def test_read_brings_the_label_of_the_journal(path):
    call = request(path).call
    node = context(replace(READER, labels=LabelRules()), entries=SHARED, writers=["other"])
    assert call.flow(node.agent, node).source == SHARED
    assert call.flow(node.agent, node).reads == "journal:log"
    assert json.loads(await call.perform(node, "log"))["body"] == "{}"
    assert getattr(node.ports.journals, path).call_args.kwargs["journal"] == "log"
    assert call.shown_arguments == (call.target,) == ("log",)
    assert call.decoded_texts == ()


@pytest.mark.parametrize(
    "call", [*(request(path).call for path in READS), journal.ReadEntries("", 1)]
)
async def test_agent_without_labels_cannot_read_private_data_of_another(call):
    assert call.problem(task(), READER, context(READER, writers=["clerk"]).ports) is None
    node = context(READER, writers=["other"])
    assert call.problem(task(), READER, node.ports).code is FaultCode.NOT_ALLOWED
    with pytest.raises(ActFailed):  # the data was written after the gate's decision
        await call.perform(node, "log")
    node.ports.labels.private_writers.side_effect = PortRefused(FaultCode.UNAVAILABLE, "disk")
    assert call.problem(task(), READER, node.ports).code is FaultCode.UNAVAILABLE


async def test_bare_append_goes_to_the_agents_own_journal():
    node = context(BARE)
    await journal.AppendEntry("a", "b").perform(node, "")
    assert node.ports.journals.stage.call_args.kwargs["journal"] == node.task.agent


async def test_base_class_reads_nothing():
    with pytest.raises(NotImplementedError):
        await named_journals.JournalRead("log").perform(context(READER), "log")


@pytest.mark.parametrize(
    "body",
    [[], {}, {"journal": "../a"}, {"journal": "a", "b": 1}, {"journal": "a", "limit": True}],
)
def test_malformed_request_is_invalid(body):
    assert verdict(WRITER, posted("read", body)).code is FaultCode.INVALID


def test_any_body_is_a_call_or_unreadable():
    rng = random.Random(1)
    values = ["log", "", "*", "\ud800", "x" * 70, -1, 5, 1 << 70, 0.5, None, [], {}]
    keys = ["journal", "tag", "text", "after", "limit", "query", "mode"]
    for _ in range(500):
        body = {"journal": "log"} | {key: rng.choice(values) for key in rng.sample(keys, 2)}
        call = posted(rng.choice(PATHS), body).call
        assert isinstance(call, Unreadable) or call.journal == "log"


@pytest.mark.parametrize(
    "change",
    [
        {"journals_allowed": ("*",)},
        {"journals_allowed": ("a",) * 257},
        {"journals_writable": ("other",)},
        {"world": "web", "labels": LabelRules()},
        {"builtin": "python"},
    ],
)
def test_invalid_grant_is_refused(change):
    with pytest.raises(MalformedInput):
        replace(READER, **change)


def test_fingerprint_changes_only_with_a_grant():
    assert b"journals" not in fingerprint(BARE)
    assert fingerprint(READER) != fingerprint(WRITER)


def test_suggested_rules_let_a_consumer_run_unattended():
    agent = replace(
        WRITER,
        capabilities=frozenset(Capability),
        endpoints=tuple(map(EndpointRule.parse, ("a.example", "GET b.example", "*.c.example"))),
        peers_allowed=("bob/pager", "self/clerk"),
    )
    assert rules_for_unattended(agent, "log") == []
    rules = rules_for_unattended(replace(agent, labels=LabelRules()), "log")
    assert rules == [
        "GET https://b.example",
        "POST https://a.example",
        "append log",
        "send bob/pager",
    ]
    vouched = LabelRules(trusted=("journal:log",), public=("journal:log",))
    for labels in (LabelRules(allow=tuple(rules)), vouched):
        assert rules_for_unattended(replace(agent, labels=labels), "log") == []


REACHING = replace(
    BARE,
    labels=LabelRules(),
    endpoints=tuple(map(EndpointRule.parse, ("GET,HEAD a.example", "GET b.example", "c.example"))),
    peers_allowed=("bob/pager", "bob/*"),
)


def test_no_rule_is_suggested_for_the_own_journal_or_without_the_capability():
    agent = replace(REACHING, journals_allowed=("clerk",), journals_writable=("clerk",))
    assert rules_for_unattended(agent, "log") == []


def test_no_rule_is_suggested_for_a_pattern():
    agent = replace(REACHING, capabilities=frozenset(Capability), endpoints=(WEB,))
    assert rules_for_unattended(agent, "log") == ["send bob/pager"]


def test_public_journal_needs_no_rule_for_a_host_that_is_only_read():
    public = LabelRules(public=("journal:log",))
    agent = replace(REACHING, capabilities=frozenset({Capability.HTTP_FETCH}), labels=public)
    assert rules_for_unattended(agent, "log") == ["POST https://c.example"]
