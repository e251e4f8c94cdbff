"""The gate's decisions on S3 requests: permissions, risk, labels and changed rules."""

import base64
import contextvars
import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from identity.trust import CapRight
from sandbox.capabilities import RISKS, s3_fetch
from sandbox.capabilities.base import Allow, Deny, NeedApproval, NodeState, Unreadable
from sandbox.capabilities.http_fetch import Fetch, OutboundRequest, covers, on_download
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput
from sandbox.gate import Request, decide
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import CLEAN, Label, LabelRules
from sandbox.rules.permissions import Permissions
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.secrets import Injection
from tests.sandbox.capabilities.flow_helpers import AGENT, ME, READ, context, verdict

GRANT = BucketGrant("s3://prices/2027/", "https://s3.example", "eu-north-1", "key", write=True)
QUOTER = replace(AGENT, s3=(GRANT,))
BUCKET = Label.unknown("s3://prices at https://s3.example")


def arguments(line, **more):
    method, target = line.split(" ")
    return {"url": f"https://s3.example{target}", "method": method, **more}


def call(line, agent=QUOTER, **more):
    opened = SimpleNamespace(agent=agent, ports=SimpleNamespace(secrets=None))
    return s3_fetch.completed(Fetch.read(arguments(line, **more)), opened)


def with_rules(*lines):
    return replace(QUOTER, labels=LabelRules(allow=lines))


def test_other_calls_are_unchanged():
    unreadable = Unreadable("why")
    assert s3_fetch.completed(unreadable, SimpleNamespace(agent=QUOTER)) is unreadable
    assert type(call("GET /prices/2027/a", AGENT)) is Fetch


@pytest.mark.parametrize(
    ("line", "more"),
    [
        ("GET /other/a", {}),
        ("GET /prices/2027/a", {"payment": "p"}),
        ("GET /prices/2027/a", {"as_page": True}),
        ("DELETE /prices/2027/a", {"body": "x"}),
        ("DELETE /prices/2027/a", {"stored_body": f"bafkrei{'a' * 52}/9"}),
    ],
)
def test_request_that_is_not_recognized_is_denied(line, more):
    made = call(line, **more)
    assert isinstance(made, s3_fetch.RefusedS3Fetch)
    assert isinstance(verdict(made, QUOTER, label=CLEAN), Deny)


def test_vault_url_of_the_key_is_denied_even_with_an_endpoint():
    agent = replace(QUOTER, endpoints=(EndpointRule.parse("private *.internal"),))
    assert isinstance(verdict(Fetch.read({"url": str(GRANT.key_url)}), agent, label=CLEAN), Deny)


@pytest.mark.parametrize(
    ("line", "more", "tier", "fields"),
    [
        ("GET /prices/2027/a", {}, "medium", "url method.GET"),
        (
            "GET /prices/2027/a",
            {"headers": {"x-amz-checksum-mode": "ENABLED"}},
            "medium",
            "url method.GET s3_headers",
        ),
        ("HEAD /prices/2027/a", {}, "medium", "url method.HEAD"),
        ("PUT /prices/2027/a", {"body": "x"}, "medium", "url method.PUT body"),
        (
            "PUT /prices/2027/a",
            {"stored_body": f"bafkrei{'a' * 52}/9"},
            "medium",
            "url method.PUT body",
        ),
        ("DELETE /prices/2027/a?uploadId=1", {}, "medium", "url method.PUT query"),
        ("DELETE /prices/2027/a", {}, "high", "url method.DELETE"),
    ],
)
def test_only_deleting_an_object_is_high_risk(line, more, tier, fields):
    made = call(line, **more)
    assert verdict(made, QUOTER, label=CLEAN).risk.tier == tier
    assert made.risk_fields == tuple(f"http_fetch.{field}" for field in fields.split())


def test_bucket_is_an_outside_and_private_source():
    flow = call("GET /prices/2027/a").flow(QUOTER, context())
    assert (flow.source, flow.exit.is_reading) == (BUCKET, True)
    vouching = replace(QUOTER, labels=LabelRules(trusted=("s3://prices",), public=("s3://prices",)))
    assert call("GET /prices/2027/a").flow(vouching, context()).source == CLEAN


def test_bucket_has_the_same_label_for_an_agent_without_label_rules():
    unlabeled = replace(QUOTER, labels=None)
    assert call("GET /prices/2027/a", unlabeled).flow(unlabeled, context()).source == BUCKET


@pytest.mark.parametrize(
    ("line", "label", "rule", "expected"),
    [
        ("GET /prices/2027/a", BUCKET, None, Allow),
        ("GET /prices/2027/a", Label.unknown("s3://orders"), None, NeedApproval),
        ("GET /prices/2027/a", READ, "GET https://s3.example", NeedApproval),
        ("GET /prices/2027/a", READ, "GET s3://orders", NeedApproval),
        ("HEAD /prices/2027/a", READ, "GET s3://prices", Allow),
        ("GET /prices?prefix=2027/", READ, "GET s3://prices", Allow),
        ("PUT /prices/2027/a", BUCKET, "GET s3://prices", NeedApproval),
        ("POST /prices/2027/a?uploads", READ, "PUT s3://prices", Allow),
    ],
)
def test_labels_and_rules_name_the_bucket(line, label, rule, expected):
    agent = with_rules(rule) if rule else QUOTER
    assert isinstance(verdict(call(line), agent, label=label), expected)


@pytest.mark.parametrize("rule", ["POST s3://prices", "GET s3://prices/2027/", "GET s3://*"])
def test_rule_that_could_never_match_is_refused(rule):
    with pytest.raises(MalformedInput, match="s3://BUCKET"):
        LabelRules(allow=(rule,))


@pytest.mark.parametrize(
    "line", ["HEAD /prices/2027/a", "GET /prices/?prefix=2027/", "DELETE /prices/2027/a?uploadId=1"]
)
def test_always_writes_the_rule_that_the_gate_compares(line):
    made = call(line)
    target = verdict(made, QUOTER).target
    assert Fetch.scope_of_shown([arguments(line)], target) == made.scope(target)


@pytest.mark.parametrize(
    ("line", "cap", "expected"),
    [
        ("GET /prices/2027/a", "http_fetch", Allow),
        ("GET /prices/2027/a", "journal", Deny),
        ("GET /prices/2027/a", "http_fetch:a.example", Deny),
        ("GET /prices?prefix=2027/tea/", "http_fetch:GET s3.example/prices/2027/tea", Allow),
        ("GET /prices?prefix=2027/tea", "http_fetch:GET s3.example/prices/2027/tea", Deny),
        ("POST /prices/2027/a?uploads", "http_fetch:POST s3.example", Allow),
        ("DELETE /prices/2027/a?uploadId=1", "http_fetch:PUT s3.example", Deny),
    ],
)
def test_sender_needs_the_permission(line, cap, expected):
    made = call(line)
    sender = Permissions("bob", frozenset({CapRight.parse(cap)}))
    state = NodeState(ME, {}.get, risks=RISKS, permissions=(sender,))
    assert isinstance(decide(QUOTER, Request(0, Fetch, made, b""), state), expected)


@pytest.mark.parametrize(
    ("line", "grants", "expected"),
    [
        ("GET /prices/2027/a", (), Deny),
        ("GET /prices/2027/a", (replace(GRANT, secret="other"),), Deny),
        ("GET /prices/2027/a", (replace(GRANT, write=False),), Allow),
        ("PUT /prices/2027/a", (replace(GRANT, write=False),), Deny),
    ],
)
def test_running_task_loses_what_the_owner_denies(line, grants, expected):
    newer = replace(QUOTER, s3=grants)
    assert isinstance(verdict(call(line), QUOTER, label=CLEAN, newer=newer), expected)


def vault(name, text, uses):
    def injections(agent, url, method, *, are_sent):
        uses.append(are_sent)
        return (Injection(name, "Authorization", text),)

    return SimpleNamespace(injections=injections)


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("key", base64.b64encode(b"id:secret").decode(), ""),
        ("key", base64.b64encode(b"secret").decode(), "secrets rotate key"),
        ("key", "Bearer a", "secrets rotate key"),
        ("parent", base64.b64encode(b"id:secret").decode(), "no key is stored"),
    ],
)
def test_preview_finds_an_unusable_key_without_using_it(name, text, problem):
    uses = []
    ports = SimpleNamespace(secrets=vault(name, text, uses))
    preview = call("GET /prices/2027/a").preview("clerk", ports)
    assert (preview.secrets, uses, bool(preview.problem)) == (("key",), [False], bool(problem))
    assert not problem or problem in preview.problem.why


def test_node_without_secrets_has_no_key():
    assert call("GET /prices/2027/a").preview("clerk", SimpleNamespace(secrets=None)).problem


async def test_only_the_rebuilt_url_is_sent_and_no_redirect_is_followed():
    sent: list[OutboundRequest] = []

    async def fetch(request):
        sent.append(request)
        return "{}"

    ports = SimpleNamespace(http=SimpleNamespace(fetch=fetch), blobs=None)
    opened = SimpleNamespace(
        agent=QUOTER,
        ports=ports,
        task=SimpleNamespace(agent="clerk"),
        waited=lambda coming, leaves: coming,
    )
    assert json.loads(await call("HEAD /prices/2027").perform(opened, ""))["status"] == 404
    await call("GET /prices/2027/a+b").perform(opened, "")
    ((url, hop, rules),) = [(request.url.path, request.hop, request.rules) for request in sent]
    assert (url, hop, list(map(str, rules))) == ("/prices/2027/a%2Bb", None, ["private s3.example"])


def test_encoding_of_an_object_is_never_optional():
    assert not call("PUT /prices/2027/a", body="x", content_encoding="br").encoding.is_optional


def test_always_for_an_ordinary_request_names_the_origin():
    shown = arguments("GET /prices/2027/a")
    assert Fetch.scope_of_shown([shown], shown["url"]) == "GET https://s3.example"


def test_buckets_are_shown_among_the_endpoints():
    agent = replace(QUOTER, endpoints=(), s3=(GRANT, replace(GRANT, path="s3://abc/", write=False)))
    assert covers(agent) == ("s3://prices/2027/ (read and write)", "s3://abc/")


def test_data_of_a_bucket_may_not_go_to_its_namesake_on_another_server():
    label = call("GET /prices/2027/a").flow(QUOTER, context()).source
    other = replace(QUOTER, s3=(replace(GRANT, url="https://s4.example"),))
    made = call("GET /", other, url="https://s4.example/prices/2027/a")
    assert isinstance(verdict(made, other, label=label), NeedApproval)


@pytest.mark.parametrize(
    ("line", "headers", "why"),
    [
        ("GET /prices/2027/%2541", {}, "encoded twice"),
        ("PUT /prices/2027/a", {"x-amz-meta-a_b": "c"}, "invalid header name"),
        ("PUT /prices/2027/a", {"Content-Disposition": "ü"}, "printable ASCII"),
    ],
)
def test_what_only_s3_allows_is_denied_to_other_requests(line, headers, why):
    assert isinstance(verdict(call(line, headers=headers), QUOTER, label=CLEAN), Allow)
    agent = replace(AGENT, endpoints=(EndpointRule.parse("s3.example"),))
    assert why in verdict(call(line, agent, headers=headers), agent, label=CLEAN).reason


@pytest.mark.parametrize(
    "headers",
    [{"x-amz-meta-a": "a\r\nb: c"}, {"x-amz-meta-a": "\x85"}, {"x-amz-meta-a:": ""}, {"a_b": ""}],
)
def test_header_of_an_object_cannot_become_another_header(headers):
    with pytest.raises(MalformedInput):
        call("PUT /prices/2027/a", headers=headers)


@pytest.mark.parametrize("fault", [None, Fault(FaultCode.NOT_ALLOWED, "the disk is full")])
def test_agent_follows_a_download_only_after_its_label_is_stored(fault):
    made, steps = call("GET /prices/2027/a"), []
    request = OutboundRequest("quoter", made.request.url, "GET", (), b"", (), 1, lambda: None)
    opened = SimpleNamespace(labelled=lambda _result: steps.append("label") or fault)
    scope = contextvars.copy_context()
    scope.run(on_download.set, lambda *_: steps.append("follow"))
    with pytest.raises(ActFailed) if fault else nullcontext():
        scope.run(made.outbound, request, opened).on_download(200, {}, None)
    assert steps == (["label"] if fault else ["label", "follow"])
