"""A batch delete counts as a DELETE of each of its keys."""

import base64
import hashlib
import random
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from identity.trust import CapRight
from sandbox.capabilities import RISKS, s3_fetch
from sandbox.capabilities.base import Deny, NeedApproval, NodeState
from sandbox.capabilities.http_fetch import Fetch, OutboundRequest
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.formats.s3_deletes import BatchDelete, outcomes_in
from sandbox.gate import Request, decide
from sandbox.rules.approvals import SHOWN_BYTES_MAX
from sandbox.rules.labels import CLEAN
from sandbox.rules.permissions import Permissions
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.s3_requests import S3Refusal, scope_of_target
from sandbox.rules.s3_responses import batch_result
from tests.sandbox.capabilities.flow_helpers import AGENT, ME, context, verdict

GRANT = BucketGrant("s3://prices/2027/", "https://s3.example", "eu-north-1", "key", write=True)
QUOTER = replace(AGENT, s3=(GRANT,))
OBJECT = "<Object><Key>2027/a</Key></Object>"


def call(agent=QUOTER, **more):
    arguments = {"url": "https://s3.example/prices?delete", "method": "POST", **more}
    return s3_fetch.completed(Fetch.read(arguments), SimpleNamespace(agent=agent))


def deleting(*keys, agent=QUOTER):
    return call(agent, body=str(BatchDelete(keys)))


def test_batch_has_the_risk_flow_and_rule_of_a_delete():
    batch = deleting("2027/a", "2027/b")
    single = call(url="https://s3.example/prices/2027/a", method="DELETE")
    asked = verdict(batch, QUOTER, label=CLEAN)
    assert isinstance(asked, NeedApproval)
    assert batch.risk_fields == single.risk_fields
    assert batch.flow(QUOTER, context()) == single.flow(QUOTER, context())
    shown = guest_json.read(batch.shown_arguments[0], chars_max=1_000)
    assert Fetch.scope_of_shown([shown], asked.target) == "DELETE s3://prices"


@pytest.mark.parametrize(
    "key", ["2026/a", "2027-private/a", "2027/../a", "2027/%2e%2e/a", "2027//a", " 2027/a", ""]
)
def test_one_key_outside_the_prefix_refuses_the_batch(key):
    assert isinstance(deleting("2027/a", key, "2027/z"), s3_fetch.RefusedS3Fetch)


def test_server_gets_the_rebuilt_body_with_its_own_checksum():
    batch = call(body=f"<Delete><!-- hidden -->{OBJECT}</Delete>")
    headers = (("Content-MD5", "old"), ("x-amz-checksum-crc32", "old"), ("accept", "*/*"))
    request = OutboundRequest(
        "quoter", batch.request.url, "POST", headers, b"", (), 1, lambda: None
    )
    sent = batch.outbound(request, context())
    assert OBJECT.encode() in sent.body
    assert b"hidden" not in sent.body
    checksum = base64.b64encode(hashlib.md5(sent.body, usedforsecurity=False).digest()).decode()
    expected = {"accept": "*/*", "content-type": "application/xml", "content-md5": checksum}
    assert dict(sent.headers) == expected


def test_result_keeps_only_the_key_and_code_of_a_failure():
    failure = "<Key>b</Key><Code>AccessDenied</Code><Message>signature 12ab</Message>"
    body = f"<DeleteResult><Deleted><Key>a</Key></Deleted><Error>{failure}</Error></DeleteResult>"
    result = batch_result(body.encode())
    assert b"<Deleted><Key>a</Key></Deleted><Error><Key>b</Key><Code>AccessDenied<" in result
    assert b"12ab" not in result


def test_failure_without_a_usable_code_is_unknown():
    body = b"<DeleteResult><Error><Key>b</Key><Code>signature 12ab</Code></Error></DeleteResult>"
    assert b"<Key>b</Key><Code>Unknown</Code>" in batch_result(body)


def shown_of(*keys):
    return guest_json.read(deleting(*keys).shown_arguments[0], chars_max=SHOWN_BYTES_MAX)


def test_long_batch_is_shown_by_what_bounds_its_keys():
    keys = [f"2027/old/{number}" for number in range(999)]
    shown = shown_of(*keys, "2027/old/last")
    batch = shown["batch"]
    assert (batch["objects"], batch["every key starts with"]) == (1_000, "2027/old/")
    assert batch["first keys"] == keys[: 1_000 - batch["keys not listed"]]
    assert Fetch.scope_of_shown([shown], "s3://prices/") == "DELETE s3://prices"
    assert shown_of(*keys, "2027/old/other") != shown
    assert shown_of(*keys, "2027/wanted")["batch"]["every key starts with"] == "2027/"


@pytest.mark.parametrize(("size", "is_whole"), [(16_256, True), (16_257, False)])
def test_batch_is_shown_whole_if_128_bytes_of_the_approval_request_remain(size, is_whole):
    keys = [f"2027/{number}/{'a' * 900}" for number in range(17)]
    (short,) = deleting(*keys, "2027/z").shown_arguments
    padding = "z" * (size - len(guest_json.write(short)))
    shown = shown_of(*keys, f"2027/z{padding}")
    assert ("body" in shown, "batch" in shown) == (is_whole, not is_whole)


def test_other_request_is_shown_like_any_fetch():
    arguments = {"url": "https://s3.example/prices/2027/a", "method": "DELETE"}
    assert call(**arguments).shown_arguments == Fetch.read(arguments).shown_arguments


def test_approval_for_an_unknown_operation_has_no_scope():
    with pytest.raises(S3Refusal, match="does not sign"):
        scope_of_target("s3://prices", call().request.url, "PATCH")


def test_batch_needs_write():
    reader = replace(QUOTER, s3=(replace(GRANT, write=False),))
    assert "read-only" in deleting("2027/a", agent=reader).why


def test_prefix_without_its_slash_is_never_deleted():
    assert deleting("2027", "2027/a").s3.batch.keys == ("2027/a",)
    assert isinstance(deleting("2027"), s3_fetch.RefusedS3Fetch)


def test_prefix_without_its_slash_is_deleted_if_a_shorter_prefix_covers_it():
    agent = replace(QUOTER, s3=(GRANT, replace(GRANT, path="s3://prices/2027/old/", secret="old")))
    keys = ("2027/old", "2027/old/a")
    assert deleting(*keys, agent=agent).s3.batch.keys == keys


def test_batch_cannot_span_two_granted_prefixes():
    agent = replace(QUOTER, s3=(GRANT, replace(GRANT, path="s3://prices/2026/", secret="old")))
    assert "outside any one of" in deleting("2026/a", "2027/a", agent=agent).why


@pytest.mark.parametrize(
    "body",
    [
        "<Delete><Object><Key>2027/a</Key><VersionId>1</VersionId></Object></Delete>",
        "<Delete><Object><Key>2027/a</Key><Key>2026/a</Key></Object></Delete>",
        "<Delete><Object><Key>2027/a<b/>/../..</Key></Object></Delete>",
        f'<!DOCTYPE Delete [<!ENTITY a "b">]><Delete>{OBJECT}</Delete>',
        f"<Delete>{OBJECT * 1_001}</Delete>",
        f"<Delete><Object><Key>2027/{'a' * 1_020}</Key></Object></Delete>",
        f"<Other>{OBJECT}</Other>",
        "<Delete/>",
        "<Delete>",
    ],
    ids=lambda body: body[:50],
)
def test_body_that_does_more_than_name_keys_is_refused(body):
    assert isinstance(call(body=body), s3_fetch.RefusedS3Fetch)


def test_body_that_the_gate_cannot_read_is_refused():
    assert "fewer keys" in call(stored_body=f"bafkrei{'a' * 52}/600000").why


@pytest.mark.parametrize(
    ("scopes", "expected"),
    [
        (["DELETE 2027"], NeedApproval),
        (["DELETE 2027/a", "DELETE 2027/b"], NeedApproval),
        (["DELETE 2027/a"], Deny),
        (["DELETE 2027/b"], Deny),
        (["POST 2027"], Deny),
    ],
)
def test_sender_needs_the_permission_to_delete_each_key(scopes, expected):
    caps = [f"http_fetch:{scope.replace(' ', ' s3.example/prices/')}" for scope in scopes]
    sender = Permissions("bob", frozenset(map(CapRight.parse, caps)))
    state = NodeState(ME, {}.get, risks=RISKS, permissions=(sender,))
    request = Request(0, Fetch, deleting("2027/a", "2027/b"), b"")
    assert isinstance(decide(QUOTER, request, state), expected)


def test_any_body_is_refused_or_rebuilt_with_the_same_keys():
    dice = random.Random(7)
    pieces = [
        "<Key>",
        "</Key>",
        "&amp;",
        "&lt;",
        "&#97;",
        "&b;",
        "<![CDATA[<]]>",
        "<!---->",
        "é",
        "\0",
    ]
    accepted = 0
    for _ in range(1_000):
        text = "".join(dice.choices(pieces, k=dice.randrange(4)))
        with suppress(MalformedInput):
            outcomes_in(f"<DeleteResult><Error>{text}</Error></DeleteResult>".encode())
        try:
            batch = BatchDelete.parse(
                f"<Delete><Object><Key>{text}</Key></Object></Delete>".encode()
            )
        except MalformedInput:
            continue
        accepted += 1
        assert BatchDelete.parse(str(batch).encode()) == batch
    assert accepted > 100
