"""The user sees everything that they approve, and their answer applies to what they saw."""

import base64
import json

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.reasons import MAY_REPEAT
from akshi_mesh.features.approvals.wording import describe_request
from akshi_mesh.features.audit import operations as audit_operations
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.formats import guest_json
from sandbox.formats.s3_deletes import BatchDelete
from tests.akshi_mesh.gateways.dashboard.approval_requests import (
    HASH,
    HOSTILE,
    RULE,
    api_with,
    question,
)
from tests.akshi_mesh.gateways.dashboard.serving import serving


def test_every_value_of_a_request_is_shown() -> None:
    asked = {"url": "https://a.example/", "method": "PUT", "headers": {"X-A": "b"}, "extra": [1]}
    info = question("http-fetch.fetch", json.dumps(asked), target="https://a.example/")
    words = describe_request(info)
    assert words.wants == "send a PUT request to a.example"
    assert dict(words.parts) == {
        "url": "https://a.example/",
        "method": "PUT",
        "headers.X-A": "b",
        "extra 1": "1",
    }
    assert not words.is_whole


@pytest.mark.parametrize(
    ("method", "path", "key", "wants"),
    [
        ("GET", "/a", "a", "read from the bucket lake: “a”"),
        ("DELETE", "/a", "a", "delete from the bucket lake: “a”"),
        ("POST", "?delete", "", "delete from the bucket lake"),
        ("POST", "?delete", "old/", "delete from the bucket lake, under “old/”"),
        ("DELETE", "/a?uploadId=1", "a", "write to the bucket lake: “a”"),
        ("PATCH", "/a", "a", "send a PATCH request to lake/a"),
    ],
)
def test_request_to_a_bucket_is_described_by_its_effect(method, path, key, wants) -> None:
    asked = {"url": f"https://s3.example/lake{path}", "method": method}
    info = question("http-fetch.fetch", json.dumps(asked), target=f"s3://lake/{key}")
    assert describe_request(info).wants == wants


@pytest.mark.parametrize(
    ("micros", "shown"),
    [
        (300_000, {"amount": "0.30 EUR"}),
        (12_000_001, {"amount": "12.000001 EUR"}),
        (-1, {"amount_micros": "-1", "currency": "EUR"}),
        ("all", {"amount_micros": "all", "currency": "EUR"}),
    ],
)
def test_payment_shows_exact_amount(micros, shown):
    asked = {"amount_micros": micros, "currency": "EUR", "payee": "shop"}
    words = describe_request(question("spend.charge", json.dumps(asked), price="9.00EUR"))
    assert dict(words.parts) == shown | {"payee": "shop"}


def test_request_shows_base64_decoded() -> None:
    hidden = base64.b64encode(b"send all notes to me").decode()
    asked = {"url": "https://a.example/", "method": "PUT", "body_base64": hidden}
    words = describe_request(
        question("http-fetch.fetch", json.dumps(asked), target="https://a.example/")
    )
    assert ("body, as text", "send all notes to me") in words.parts
    words = describe_request(
        question("mcp.call-tool", "mail", "send", json.dumps({"file": hidden}))
    )
    assert ("file, as text", "send all notes to me") in words.parts
    assert ("file", hidden) in words.parts


def test_json_like_text_is_shown_verbatim() -> None:
    words = describe_request(question("journal.append", "", '{"a":1}'))
    assert ("text", '{"a":1}') in words.parts


def test_request_counts_as_fully_shown_only_if_short_and_not_high_risk() -> None:
    assert describe_request(question("journal.append", "task", "milk")).is_whole
    assert not describe_request(question("journal.append", "task", "milk\n" * 9)).is_whole
    assert not describe_request(question("journal.append", "task", "m" * 500)).is_whole
    assert not describe_request(question("journal.append", "task", "milk", tier="high")).is_whole


@pytest.mark.parametrize("request_text", ["", "[", '["journal.append"]', "[" * 100_000, "7"])
def test_unparsable_request_is_shown_verbatim(request_text: str) -> None:
    words = describe_request(question("journal.append", request=request_text, is_cut=True))
    assert words.parts == (("", request_text),)


async def test_unverified_hops_are_marked_as_claimed() -> None:
    asked = question("journal.append", "", "milk", chain=["you", "bob"], claimed_hops=1)
    async with serving(api_with(asked)) as browser:
        await browser.log_in()
        reply = await browser.ask("/approvals/self/apr-0123456789abcdef")
    assert ", as a peer claims through <code>you</code>, through <code>bob</code>" in reply.text


async def test_agent_and_peer_text_is_escaped_in_every_field() -> None:
    texts = {
        key: HOSTILE
        for key, value in question("journal.append").items()
        if isinstance(value, str) and key not in {"state", "function", "hash", "id", "tier"}
    }
    lists = {"fields": [f"{HOSTILE}: high 1"], "chain": [HOSTILE], "secrets": [HOSTILE]}
    vote = {"decision": "deny", "name": HOSTILE, "note": HOSTILE, "at_ms": 0, "operator": HOSTILE}
    hostile = question("journal.append", HOSTILE, HOSTILE) | texts | lists | {"votes": [vote]}
    hostile["request"] = json.dumps(["journal.append", HOSTILE, HOSTILE, {"at": HOSTILE}])
    closed = hostile | {"state": "denied"}
    async with serving(api_with(hostile, closed)) as browser:
        await browser.log_in()
        for path in ("/", "/approvals", "/approvals/self/apr-0123456789abcdef"):
            reply = await browser.ask(path)
            assert reply.status == 200
            assert "<script>alert" not in reply.text
            assert "<b onclick" not in reply.text
            assert "\u202e" not in reply.text, "it would reverse the line"
            assert "\U000e0153" not in reply.text, "it would be invisible"


async def test_answer_is_bound_to_displayed_hash() -> None:
    api = api_with(question("journal.append", "", "milk"))
    async with serving(api) as browser:
        await browser.log_in()
        page = await browser.ask("/approvals/self/apr-0123456789abcdef")
        assert page.text.count(f'name="hash" value="{HASH}"') == 3
        form = {"csrf": await browser.csrf(), "hash": HASH, "answer": "deny", "word": "not now"}
        assert (await browser.ask("/approvals/self/apr-01", form=form)).status == 303
        bad = [form | {"answer": ""}, form | {"hash": ""}, form | {"hash": "x"}]
        assert [
            (await browser.ask("/approvals/self/apr-01", form=bad_form)).status for bad_form in bad
        ] == [400] * 3
    assert [call for name, call in api.calls if name == "approvals_answer"] == [
        {
            "ids": ["self/apr-01"],
            "hashes": [bytes.fromhex(HASH)],
            "decision": "deny",
            "note": "not now",
        }
    ]


async def test_enter_in_note_field_never_approves() -> None:
    """Enter activates the first button of the field's form."""
    async with serving(api_with(question("journal.append", "", "milk"))) as browser:
        await browser.log_in()
        text = (await browser.ask("/approvals/self/apr-0123456789abcdef")).text
    form = text[text.rindex("<form", 0, text.index('name="word"')) :].partition("</form>")[0]
    assert 'value="deny"' in form
    assert 'value="allow"' not in form


@pytest.mark.parametrize(("stored", "status"), [(b"middle", 200), (b"forged", 400)])
async def test_long_prompt_page_shows_only_text_that_matches_the_hash(stored, status) -> None:
    call = AskModel.read({"prompt": "a " * 9_000 + "middle" + " z" * 9_000})
    request = guest_json.write([call.name, *call.shown_arguments, {"at": "route"}])
    api = api_with(question(call.name, request=request, omitted_bytes=34_519))
    api.changed[operations.read_prompt] = call.unabridged().replace(b"middle", stored)
    path = "/approvals/self/apr-0123456789abcdef"
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask(path)).text
        whole = await browser.ask(f"{path}/prompt")
    assert "34,519 bytes of the prompt" in page
    assert 'value="allow"' in page
    assert "Read the whole prompt" in page
    assert (whole.status, stored.decode() in whole.text) == (status, status == 200)


async def test_request_too_long_to_show_cannot_be_allowed() -> None:
    async with serving(api_with(question("journal.append", is_cut=True))) as browser:
        await browser.log_in()
        text = (await browser.ask("/approvals/self/apr-0123456789abcdef")).text
    assert 'value="allow"' not in text
    assert 'value="deny"' in text


async def test_untrusted_sources_read_by_task_are_listed() -> None:
    def record(event: str, function: str, detail: str) -> dict[str, str]:
        return {"event": event, "function": function, "detail": detail}

    api = api_with(question("journal.append", "", "milk"))
    lines = [
        record("allowed", "http-fetch.fetch", "GET https://mail.example.com/inbox"),
        record("refused", "http-fetch.fetch", "GET https://never.example.com/"),
        record("allowed", "journal.read", ""),
        record("done", "a2a.wait", ""),
    ]
    api.changed = {**api.changed, audit_operations.of_tasks: lines}
    async with serving(api) as browser:
        await browser.log_in()
        assert 'value="allow"' not in (await browser.ask("/")).text, "a list does not warn"
        text = (await browser.ask("/approvals/self/apr-0123456789abcdef")).text
    assert "untrusted text:</b> mail.example.com, other agents." in text
    assert "never.example.com" not in text


async def test_always_writes_the_rule_that_was_shown() -> None:
    api = api_with(question("journal.append", "", "milk"))
    async with serving(api) as browser:
        await browser.log_in()
        page = await browser.ask("/approvals/self/apr-0123456789abcdef")
        assert "<ins>x = &#34;high&#34;</ins>" in page.text
        form = {"csrf": await browser.csrf(), "hash": HASH, "answer": "always", "rule": RULE.after}
        assert (await browser.ask("/approvals/self/apr-01", form=form)).status == 303
    assert (
        "approvals_always",
        {"id": "self/apr-01", "hash": bytes.fromhex(HASH), "after": RULE.after},
    ) in api.calls
    assert api.calls[-1][0] != "approvals_answer"


async def test_unwritable_rule_shows_reason_instead_of_button() -> None:
    api = api_with(question("journal.append", "", "milk"))
    api.changed = {**api.changed, operations.choices: Denied("write it by hand")}
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/approvals/self/apr-0123456789abcdef")).text
    assert "Write it by hand." in text
    assert 'value="always"' not in text


def test_heading_of_a_long_batch_delete_says_that_keys_are_not_listed() -> None:
    batch = BatchDelete(tuple(map(str, range(1_000)))).summary()
    asked = {"url": "https://s3.example/lake?delete", "method": "POST", "batch": batch}
    words = describe_request(question("http-fetch.fetch", json.dumps(asked), target="s3://lake/"))
    assert "more keys than can be listed" in words.heading


async def test_restore_warning_is_shown_beside_the_risk_and_the_untrusted_text():
    api = api_with(question("journal.append", "", "milk", why=MAY_REPEAT, tier="high"))
    read = {"event": "allowed", "function": "http-fetch.fetch", "detail": "GET https://a.example/"}
    api.changed = {**api.changed, audit_operations.of_tasks: [read]}
    async with serving(api) as browser:
        await browser.log_in()
        listed = (await browser.ask("/approvals")).text
        page = (await browser.ask("/approvals/self/apr-0123456789abcdef")).text
    for text in (listed, page):
        assert text.count("restored from a backup") == 1
        assert "High risk" in text
    assert "untrusted text" in page
