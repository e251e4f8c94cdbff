"""Calls behind reserved URLs: all are documented, and a URL alone changes nothing."""

import json
import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from identity import cbor
from sandbox import capabilities
from sandbox.agents.replay import Rerun
from sandbox.agents.trace import AnsweredCall
from sandbox.assistant.calls.history import SaveNotes
from sandbox.assistant.calls.routes import ROUTES
from sandbox.audit import AuditEvent
from sandbox.capabilities.base import Deny, Unreadable
from sandbox.capabilities.reserved_urls import Routes
from sandbox.errors import Fault, FaultCode
from sandbox.gate import Audit, Recall, Remember, decide, keep, whole
from sandbox.hostcall import Call
from sandbox.ports import RememberedAnswer
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.labels import LabelRules
from sandbox.rules.reserved_hosts import RESERVED_HOSTS, S3_KEYS_HOST
from tests.sandbox.fakes import asked, spec
from tests.sandbox.gate_calls import answer
from tests.sandbox.gate_driver import STATE

WIT = (Path(capabilities.__file__).parents[1] / "wit" / "akshi.wit").read_text()
ABI = (Path(__file__).parents[3] / "docs/spec/agent-abi.md").read_text()
ASSISTANT = "http://assistant.akshi.internal/"
READING_PATHS = (
    "date",
    "grants",
    "load-conversation",
    "load-tool-history",
    "list-schedules",
    "recall",
)


def test_every_reserved_url_is_documented_under_its_host():
    urls = {url.decode() for url in ROUTES.functions}
    assert "http://assistant.akshi.internal/remember" in urls
    sections = dict(re.findall(r"// (http://\S+/) .*\n((?://  .*\n)+)", WIT))
    for url in urls:
        origin, path = re.fullmatch(r"(http://[^/]+/)(.*)", url).groups()
        if origin == "http://task.akshi.internal/":  # editing the WIT would rebuild every component
            assert f"`{url}`" in ABI or f"`{path}`" in ABI.partition(origin)[2], url
            continue
        if origin == "http://journal.akshi.internal/":
            assert f"| `{path}` |" in ABI.partition(origin)[2].partition("### a2a")[0], url
        elif origin == ASSISTANT:  # editing the WIT for each new tool would rebuild every component
            assert f"`{path}`" in ABI.partition("## Calls for assistants")[2], url
        else:
            assert not path or path in re.split(r"[\s,]+", sections[origin]), url
        assert origin in sections


def fetch(url, **request):
    return asked(2, "http-fetch.fetch", (json.dumps({"url": url, **request}),))


@pytest.mark.parametrize("method", [{}, *({"method": name} for name in ("GET", "HEAD", "OPTIONS"))])
@pytest.mark.parametrize("suffix", ["", "?a=1", "/0", "9/0", "0"])
def test_url_alone_cannot_change_anything(method, suffix):
    for url in {url.decode() for url in ROUTES.functions} - {
        ASSISTANT + path for path in READING_PATHS
    }:
        assert isinstance(fetch(url + suffix, **method).call, Unreadable), url


def test_get_of_save_notes_is_refused_without_being_performed():
    request = fetch(ASSISTANT + "save-notes")
    fault = Fault(FaultCode.INVALID, "this URL belongs to the node, and expects POST, not GET")
    steps = [
        (Recall(2), None),
        (Audit(AuditEvent.REFUSED, request, fault), True),
        (Remember(request, keep(request, fault)), None),
    ]
    assert answer(request, steps) == fault


def test_recorded_get_of_save_notes_still_replays():
    request = fetch(ASSISTANT + "save-notes")
    recorded = RememberedAnswer(request.hash, whole("its result"))
    assert answer(request, [(Recall(2), recorded)]) == "its result"


@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize("path", READING_PATHS)
def test_reading_call_accepts_get_and_post(path, method):
    assert not isinstance(fetch(ASSISTANT + path, method=method).call, Unreadable)


@pytest.mark.parametrize("method", ["POST", "PUT"])
def test_notes_can_be_cleared_with_an_empty_body(method):
    assert fetch(ASSISTANT + "save-notes", method=method).call == SaveNotes("")


@pytest.mark.parametrize("rule", ["public web", "private http://*.internal", "*.akshi.internal"])
@pytest.mark.parametrize(
    "url",
    [
        ASSISTANT + "unknown",
        ASSISTANT + "save-notes?" + "a" * 300,
        "http://assistant.akshi.internal",
        "http://ASSISTANT.akshi.internal./save-notes",
        "http://blobs.akshi.internal:80/9/0",
        "https://cancel.akshi.internal/",
        "https://reader.akshi.internal/file",
    ],
)
def test_unrouted_url_on_reserved_host_is_never_sent(url, rule):
    agent = spec(endpoints=(EndpointRule.parse(rule),), labels=LabelRules())
    verdict = decide(agent, fetch(url), STATE)
    assert isinstance(verdict, Deny)
    assert (verdict.code, verdict.missing) == (FaultCode.NOT_ALLOWED, None)


def test_other_internal_host_can_still_be_allowed():
    agent = spec(endpoints=(EndpointRule.parse("private http://*.internal"),))
    assert not isinstance(decide(agent, fetch("http://search.akshi.internal/"), STATE), Deny)


def test_every_routed_host_is_reserved():
    served = {Url.parse(url.decode()).host for url in ROUTES.functions}
    assert served | {S3_KEYS_HOST} == RESERVED_HOSTS


def test_only_the_url_of_a_request_selects_a_function():
    url = ASSISTANT + "save-notes"
    assert ROUTES.function_at(cbor.dumps({"url": url})) is SaveNotes
    assert ROUTES.function_at(cbor.dumps({"uri": url})) is None
    assert ROUTES.function_at(7) is None


async def test_task_replay_recognizes_the_assistants_calls():
    request = fetch(ASSISTANT + "date")
    trace = Mock(calls=[AnsweredCall.of(request.function.name, request.hash, "today")])
    context = Mock(**{"host_context.ports.routes": ROUTES})
    context.spec = spec()
    call = Call.of_guest(0, "http-fetch.fetch", (json.dumps({"url": ASSISTANT + "date"}),))
    assert await Rerun(context, trace).answer(call) == "today"


def test_longest_matching_prefix_wins():
    short, long = f"{ASSISTANT}load".encode(), f"{ASSISTANT}load-more".encode()
    routes = Routes({short: Unreadable, long: SaveNotes}, set())
    assert routes.function_at(cbor.dumps({"url": long.decode()})) is SaveNotes
