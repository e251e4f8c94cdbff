"""What the gate does with the encoding of a request body, and with a secret's placeholder."""

import base64
import gzip
import json
import random
from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest

from identity.trust import Capability
from sandbox.agents.attempt import Attempt
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities.http_fetch import Fetch
from sandbox.errors import FaultCode, MalformedInput, PortRefused
from sandbox.hostcall import Call
from sandbox.rules.approvals import SHOWN_BYTES_MAX, ApprovalRule
from sandbox.rules.endpoint import WEB, EndpointRule
from sandbox.rules.labels import Label, LabelRules
from tests.akshi_mesh.http.world import OneSecret
from tests.sandbox.fakes import FakeNode, spec, task
from tests.sandbox.runtimes.loopback.web_proxy import Owner

URL = "https://a.org"
GZIP = {"headers": {"Accept": "*/*", "content-encoding": "GZIP"}}
OPTIONAL_GZIP = {"content_encoding": "gzip"}
PLACEHOLDER = {"url": URL, "headers": {"X-Api-Key": "unused"}}
KEY = OneSecret("sk-0123456789", URL, "X-Api-Key")
WEB_AGENT = {"endpoints": (WEB,), "labels": LabelRules()}


@dataclass
class Web:
    """Records requests. With a `problem`, it cannot decompress their bodies."""

    problem: str = ""
    requests: list = field(default_factory=list)

    async def fetch(self, request):
        if self.problem:
            request.on_unchecked_body(self.problem)
        self.requests.append(request)
        return "{}"


class Gate:
    def __init__(self, *, problem="", when="high", secrets=None, **settings):
        self.node = FakeNode()
        self.web = Web(problem)
        self.owner = Owner()
        settings.setdefault("endpoints", (EndpointRule.parse("a.org"),))
        agent = spec(approval={Capability.HTTP_FETCH: ApprovalRule(when)}, **settings)
        host_context = self.node.host_context(http=self.web, approvals=self.owner, secrets=secrets)
        self._attempt = Attempt(host_context.agent_context(agent), task())

    async def fetch(self, request):
        call = Call.of_guest(0, "http-fetch.fetch", (json.dumps(request),))
        return await self._attempt.answer(call)

    @property
    def headers(self):
        (request,) = self.web.requests
        return dict(request.headers)


@pytest.fixture(autouse=True)
def labeled_task_has_read_private_data(monkeypatch):
    label = Label.unknown("files:/notes")
    tracker = Mock(label=label, lasting_stores=(), user_text_for=lambda *_: "")
    monkeypatch.setattr(TaskContext, "_new_tracker", lambda _: tracker)


def upload(body, encoding):
    return {
        "url": URL,
        "method": "POST",
        "body_base64": base64.b64encode(body).decode(),
        **encoding,
    }


@pytest.mark.parametrize("encoding", [GZIP, OPTIONAL_GZIP])
async def test_approved_upload_shows_its_content_and_keeps_its_encoding(encoding):
    gate = Gate(when="always")
    await gate.fetch(upload(gzip.compress(b"tea"), encoding))
    assert gate.owner.shown["decompressed"] == [{"body": "tea"}]
    assert (
        gate.owner.shown["headers"]["Content-Encoding"]
        == gate.headers["Content-Encoding"]
        == "gzip"
    )
    assert Fetch.scope_of_shown([gate.owner.shown], URL) == f"POST {URL}"
    (question,) = gate.owner.questions
    assert "http_fetch.headers.content-encoding" in [rated.field for rated in question.risk.fields]


@pytest.mark.parametrize(
    "body",
    [
        b"tea",
        gzip.compress(b" " * (SHOWN_BYTES_MAX - 100)),
        gzip.compress(random.Random(1).randbytes(SHOWN_BYTES_MAX)),
    ],
    ids=["corrupt", "long content", "long body"],
)
async def test_encoding_header_is_refused_if_its_approval_cannot_show_the_content(body):
    gate = Gate(when="always")
    assert (await gate.fetch(upload(body, GZIP))).code is FaultCode.INVALID
    assert gate.owner.questions == gate.web.requests == []


@pytest.mark.parametrize(("excess", "is_shown"), [(0, True), (1, False)])
async def test_content_is_shown_only_if_the_whole_approval_request_fits(excess, is_shown):
    async def approved(padding):
        gate = Gate(when="always")
        encoding = {**OPTIONAL_GZIP, "headers": {"X-Pad": "a" * padding}}
        await gate.fetch(upload(gzip.compress(b" " * (SHOWN_BYTES_MAX - 1000)), encoding))
        return gate

    (short,) = (await approved(1)).owner.questions
    gate = await approved(1 + SHOWN_BYTES_MAX - len(short.request) + excess)
    assert ("decompressed" in gate.owner.shown) == ("Content-Encoding" in gate.headers) == is_shown


async def test_upload_that_needs_no_approval_keeps_its_encoding_at_any_length():
    gate = Gate()
    await gate.fetch(upload(gzip.compress(b" " * 2 * SHOWN_BYTES_MAX), GZIP))
    assert (gate.headers["Content-Encoding"], gate.owner.questions) == ("gzip", [])


@pytest.mark.parametrize(
    "request_",
    [
        upload(gzip.compress(b"tea"), {"content_encoding": "br"}),
        {"url": URL, "method": "POST", "stored_body": f"bafkrei{'a' * 52}/9", **OPTIONAL_GZIP},
    ],
    ids=["unknown encoding", "stored body"],
)
def test_approval_shows_no_copy_of_a_body_that_was_not_decompressed(request_):
    (shown,) = Fetch.read(request_).shown_arguments
    assert "decompressed" not in json.loads(shown)


def test_other_header_with_the_name_of_an_encoding_is_kept():
    call = Fetch.read(upload(b"tea", {"headers": {"X-Format": "gzip"}}))
    assert (call.encoding, call.request.headers) == (None, (("X-Format", "gzip"),))


async def test_label_of_a_task_makes_its_upload_need_approval_with_the_content():
    gate = Gate(when="never", labels=LabelRules())
    await gate.fetch(upload(gzip.compress(b"my rent"), OPTIONAL_GZIP))
    assert gate.owner.questions[0].objection is not None
    assert gate.owner.shown["decompressed"] == [{"body": "my rent"}]


async def test_optional_encoding_that_cannot_be_shown_is_neither_approved_nor_sent():
    gate = Gate(when="always", problem="is not valid gzip data")
    await gate.fetch(upload(b"tea", OPTIONAL_GZIP))
    assert (gate.owner.shown, gate.headers) == (upload(b"tea", {}), {})
    assert len(gate.node.said) == 1


async def test_encoding_header_is_refused_if_the_body_cannot_be_scanned():
    gate = Gate(problem="is not valid gzip data")
    assert (await gate.fetch(upload(b"tea", GZIP))).code is FaultCode.INVALID
    assert gate.web.requests == []


async def test_unknown_optional_encoding_is_dropped_and_not_quoted_in_the_log():
    gate = Gate()
    await gate.fetch(upload(b"tea", {"content_encoding": "sk-0123456789"}))
    (line,) = gate.node.said
    assert (gate.headers, "sk-" in line) == ({}, False)


@pytest.mark.parametrize(
    "request_",
    [
        [],
        {"url": URL, **GZIP},
        {"url": URL, **OPTIONAL_GZIP},
        upload(b"", {"content_encoding": 1}),
        upload(b"", {"headers": []}),
        upload(b"", {"headers": {"Content-Encoding": 1}}),
        upload(b"", {"headers": {"Content-Encoding": "br"}}),
        upload(b"", {"headers": {"Content-Encoding": "gzip", "content-encoding": "gzip"}}),
        upload(b"", {"decompressed": [{"body": "harmless"}]}),
    ],
)
def test_invalid_encoding_is_malformed(request_):
    with pytest.raises(MalformedInput):
        Fetch.read(request_)


def test_always_rule_is_refused_for_a_request_that_is_not_an_object():
    with pytest.raises(MalformedInput):
        Fetch.scope_of_shown([[]], URL)


async def test_placeholder_is_removed_without_approval():
    gate = Gate(secrets=KEY)
    await gate.fetch(PLACEHOLDER)
    assert (gate.headers, gate.owner.questions) == ({}, [])


def test_only_the_placeholder_is_removed_and_its_secret_does_not_count_as_used():
    secrets = Mock(wraps=KEY)
    agent = spec(endpoints=(EndpointRule.parse("a.org"),))
    call = Fetch.read({"url": URL, "headers": {"X-Api-Key": "unused", "X-Shop": "north"}})

    completed = call.completed(Mock(agent=agent, ports=Mock(secrets=secrets)))

    assert completed.request.headers == (("X-Shop", "north"),)
    assert completed.dropped_headers == ("x-api-key",)
    assert secrets.injections.call_args.kwargs == {"are_sent": False}


@pytest.mark.parametrize("settings", [{"secrets": None}, {"secrets": KEY, **WEB_AGENT}])
async def test_placeholder_is_rated_if_no_secret_is_sent(settings):
    gate = Gate(**settings)
    await gate.fetch(PLACEHOLDER)
    assert (gate.headers, len(gate.owner.questions)) == (PLACEHOLDER["headers"], 1)


async def test_request_with_a_revoked_secret_is_refused_without_approval():
    class Revoked(OneSecret):
        def names_for(self, *_):
            return ("token",)

        def injections(self, *_, **__):
            raise PortRefused(FaultCode.NOT_ALLOWED, "revoked")

    gate = Gate(secrets=Revoked("", URL))
    assert (await gate.fetch(PLACEHOLDER)).why == "revoked"
    assert gate.owner.questions == gate.web.requests == []


@pytest.mark.parametrize(
    ("settings", "is_logged"), [({}, False), ({"tier": 2, "command": ("run",)}, True)]
)
async def test_dropped_cookie_is_logged_only_for_a_native_agent(settings, is_logged):
    gate = Gate(**settings)
    await gate.fetch({"url": URL})
    (request,) = gate.web.requests
    request.on_cookie()
    assert any("Set-Cookie" in line for line in gate.node.said) == is_logged
