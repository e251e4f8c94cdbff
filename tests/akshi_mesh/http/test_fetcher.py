"""The HTTP fetcher: the requests it sends, the responses it returns, and its failures."""

import gzip
import json
import threading
import zlib
from collections.abc import Sequence
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.http import dial
from akshi_mesh.http.fetcher import BODY_BYTES_MAX
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import Injection
from tests.akshi_mesh.http.fake_payments import FakePayments
from tests.akshi_mesh.http.world import (
    OK,
    FetcherFor,
    NoSecrets,
    OneSecret,
    answer,
    chunks,
    hang_up,
    names,
    order_for,
    refused,
    saying,
    serving,
    silent,
    silent_for,
    told,
)

TOKEN = "s3cr3t-token-of-the-owner"


async def test_get_sends_default_headers_and_returns_response(fetcher_for: FetcherFor) -> None:
    async with serving(saying(answer(b"hello", "Content-Type: text/plain", "X-A: 1"))) as server:
        fetcher = fetcher_for()
        assert await told(fetcher, order_for(f"{server.url}/a%20b?q=1")) == {
            "status": 200,
            "headers": {"content-type": "text/plain", "x-a": "1"},
            "body": "hello",
            "url": f"{server.url}/a%20b?q=1",
        }
        assert server.lines == [
            "GET /a%20b?q=1 HTTP/1.1",
            f"Host: 127.0.0.1:{server.port}",
            "Accept-Encoding: identity",
            "User-Agent: akshi-mesh",
            "Accept: */*",
        ]


async def test_content_length_is_the_length_of_the_body(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        fetcher = fetcher_for()
        headers = {"Content-Type": "text/plain", "user-agent": "me", "Accept": "a/b"}
        await fetcher.fetch(order_for(server.url, method="POST", headers=headers, body=b"x\r\n"))
        assert server.requests[0].endswith(b"\r\n\r\nx\r\n")
        assert server.lines[1:] == [
            f"Host: 127.0.0.1:{server.port}",
            "Accept-Encoding: identity",
            "Content-Length: 3",
            "Content-Type: text/plain",
            "user-agent: me",
            "Accept: a/b",
        ]
        await fetcher.fetch(order_for(server.url, method="PUT"))
        assert server.headers["content-length"] == "0"
        await fetcher.fetch(order_for(server.url, method="DELETE"))
        assert "content-length" not in server.headers


async def test_head_and_204_have_no_body(fetcher_for: FetcherFor) -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\nContent-Encoding: gzip\r\n\r\n"
    async with serving(saying(head, b"HTTP/1.1 204 No Content\r\n\r\n")) as server:
        fetcher = fetcher_for()
        assert (await told(fetcher, order_for(server.url, method="HEAD")))["body"] == ""
        assert (await told(fetcher, order_for(server.url)))["status"] == 204


async def test_chunked_response_is_reassembled(fetcher_for: FetcherFor) -> None:
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with serving(chunks(head, b"2\r\nhe\r\n", b"3\r\nllo\r\n", b"0\r\n\r\n")) as server:
        fetcher = fetcher_for()
        assert (await told(fetcher, order_for(server.url)))["body"] == "hello"


@pytest.mark.parametrize(
    ("encoding", "body"),
    [
        ("gzip", gzip.compress(b"hello", mtime=0)),
        ("X-GZIP", gzip.compress(b"hello", mtime=0)),
        ("deflate", zlib.compress(b"hello")),
        ("deflate", zlib.compress(b"hello")[2:-4]),
        ("identity", b"hello"),
    ],
)
async def test_unrequested_gzip_is_read(
    encoding: str, body: bytes, fetcher_for: FetcherFor
) -> None:
    async with serving(saying(answer(body, f"Content-Encoding: {encoding}"))) as server:
        fetcher = fetcher_for()
        answered = await told(fetcher, order_for(server.url))
        assert (answered["body"], answered["headers"]) == ("hello", {})


@pytest.mark.parametrize(
    ("why", "sent"),
    [
        ("over 1048576 bytes", answer(b"x" * (BODY_BYTES_MAX + 1))),
        (
            "over 1048576 bytes",
            answer(gzip.compress(bytes(9 << 20), mtime=0), "Content-Encoding: gzip"),
        ),
        ("as JSON", answer(b"\x01" * (BODY_BYTES_MAX // 2))),
        ("not requested", answer(b"x", "Content-Encoding: br")),
        ("not requested", answer(b"x", "Content-Encoding: gzip, gzip")),
        ("not valid gzip data", answer(b"xxxxxxxxxxxxxxxxxxxxx", "Content-Encoding: gzip")),
        ("cut off", answer(gzip.compress(b"x", mtime=0)[:-1], "Content-Encoding: gzip")),
        ("longer than", answer(gzip.compress(b"x", mtime=0) + b"y", "Content-Encoding: gzip")),
        ("the response is not HTTP", b"SSH-2.0-OpenSSH\r\n\r\n"),
        ("the response is not HTTP", b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n"),
        ("the response is not HTTP", b"HTTP/1.1 200 OK\r\nX: " + b"y" * 200_000),
        ("the response is not HTTP", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nx"),
        ("the response is not HTTP", b"HTTP/1.1 101 Switching\r\nUpgrade: x\r\n\r\n"),
    ],
)
async def test_unreadable_response_gives_unknown_outcome(
    why: str, sent: bytes, fetcher_for: FetcherFor
) -> None:
    """The server may have acted on the request, so it is not retried."""
    async with serving(chunks(sent)) as server:
        fetcher = fetcher_for()
        failure = await refused(fetcher, order_for(server.url))
        assert failure.code is FaultCode.UNKNOWN
        assert why in failure.why
        with trio.fail_after(60):
            while server.open:
                await trio.sleep(0.001)


async def test_server_disconnect_gives_unknown_outcome(fetcher_for: FetcherFor) -> None:
    async with serving(hang_up) as server:
        failure = await refused(fetcher_for(), order_for(server.url))
        assert failure.code is FaultCode.UNKNOWN
        assert len(server.requests) == 1


async def test_refused_connection_gives_unavailable_fault(fetcher_for: FetcherFor) -> None:
    async with serving(silent) as server:
        url = server.url
    failure = await refused(fetcher_for(), order_for(url))
    assert failure.code is FaultCode.UNAVAILABLE
    assert "connection refused" in failure.why


async def test_unknown_host_gives_unavailable_fault(fetcher_for: FetcherFor) -> None:
    fetcher = fetcher_for(NoSecrets(), lookup=names({"empty.example": []}))
    for host in ("nobody.example", "empty.example"):
        failure = await refused(fetcher, order_for(f"http://{host}/"))
        assert failure.code is FaultCode.UNAVAILABLE
        assert host in failure.why


async def test_the_second_address_is_tried_when_the_first_refuses(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        lookup = names({"two.example": ["127.0.0.2", "127.0.0.1"]})
        fetcher = fetcher_for(NoSecrets(), lookup=lookup)
        await fetcher.fetch(order_for(f"http://two.example:{server.port}/"))
        assert server.headers["host"] == f"two.example:{server.port}"


@pytest.mark.parametrize("can_raise", [True, False])
async def test_a_timeout_names_its_setting_if_the_agent_can_raise_it(
    fetcher_for: FetcherFor, mock_clock: MockClock, can_raise: bool
) -> None:
    async with serving(silent_for(60, mock_clock)) as server:
        order = order_for(server.url, timeout_s=60, can_raise_timeout=can_raise)
        failure = await refused(fetcher_for(), order)
    assert ("timeout_ms" in failure.why) is can_raise


async def test_time_limit_covers_the_whole_request(
    fetcher_for: FetcherFor, mock_clock: MockClock
) -> None:
    async with serving(silent_for(60, mock_clock)) as server:
        failure = await refused(fetcher_for(), order_for(server.url, timeout_s=60))
        assert failure.code is FaultCode.UNKNOWN
        assert "within 60 s" in failure.why

    async def never(host: str) -> list[str]:
        await trio.sleep_forever()
        return []

    fetcher = fetcher_for(NoSecrets(), lookup=never)
    failure = await refused(fetcher, order_for("https://slow.example/", timeout_s=0.05))
    assert failure.code is FaultCode.UNAVAILABLE


async def test_cancelling_closes_the_connection_at_once(fetcher_for: FetcherFor) -> None:
    async with serving(silent) as server:
        fetcher = fetcher_for()
        with trio.move_on_after(0.05) as scope:
            await fetcher.fetch(order_for(server.url))
        assert scope.cancelled_caught
        with trio.fail_after(60):
            while server.open:
                await trio.sleep(0.001)


async def test_nothing_is_sent_after_spend_kill(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        order = order_for(server.url, stop_reason=lambda: "kill_switch")
        failure = await refused(fetcher_for(), order)
        assert (failure.code, failure.why) == (FaultCode.CANCELLED, "stopped: kill_switch")
        assert server.requests == []


async def test_spend_kill_interrupts_response_in_progress(fetcher_for: FetcherFor) -> None:
    """The switch is checked before the request and before each of the two chunks."""
    asked = 0

    def stop_reason() -> str | None:
        nonlocal asked
        asked += 1
        return "kill_switch" if asked > 2 else None

    half = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf."
    async with serving(saying(half)) as server:
        failure = await refused(fetcher_for(), order_for(server.url, stop_reason=stop_reason))
        assert failure.code is FaultCode.UNKNOWN
        assert "kill_switch" in failure.why
        assert asked == 3


async def test_request_without_a_rule_is_not_sent(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        for rule in ("https://127.0.0.1", f"private POST {server.url}", f"private {server.url}/a"):
            failure = await refused(fetcher_for(), order_for(server.url, rule))
            assert failure.code is FaultCode.NOT_ALLOWED
        assert server.connections == 0


async def test_secret_is_injected_into_request_and_redacted_from_response(
    fetcher_for: FetcherFor,
) -> None:
    async def echo(stream: trio.abc.Stream, request: bytes) -> bool:
        await stream.send_all(answer(request, f"X-Echo: {TOKEN}"))
        return True

    async with serving(echo) as server:
        secrets = OneSecret(TOKEN, server.url, holder="reader")
        fetcher = fetcher_for(secrets)
        answered = await told(fetcher, order_for(server.url))
        assert server.headers["authorization"] == f"Bearer {TOKEN}"
        assert TOKEN not in str(answered)
        assert "Bearer [redacted]" in answered["body"]
        assert answered["headers"]["x-echo"] == "[redacted]"
        assert secrets.redactors[0].hits == {"token": 2}


async def test_secret_replaces_the_guests_header(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url, "X-Api-Key", holder="reader"))
        await fetcher.fetch(order_for(server.url, headers={"x-api-key": "mine"}))
        assert [line for line in server.lines if "api-key" in line.lower()] == [
            f"X-Api-Key: Bearer {TOKEN}"
        ]


async def test_request_containing_secret_value_is_not_sent(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url, holder="reader"))
        for order in (
            order_for(f"{server.url}/{TOKEN}"),
            order_for(server.url, headers={"X": f"a{TOKEN}"}),
            order_for(server.url, method="POST", body=f"a{TOKEN}".encode()),
        ):
            failure = await refused(fetcher, order)
            assert failure.code is FaultCode.NOT_ALLOWED
            assert "token" in failure.why
            assert TOKEN not in failure.why
        assert server.connections == 0


async def test_redirect_to_url_containing_secret_is_not_followed(
    fetcher_for: FetcherFor,
) -> None:
    moved = answer(b"", f"Location: /{TOKEN}", status="302 Found")
    async with serving(saying(moved, OK)) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url, holder="reader"))
        order = order_for(
            server.url, f"private redirects {server.url}", hop=lambda url, method: None
        )
        failure = await refused(fetcher, order)
        assert failure.why.endswith("a redirect to a URL that contains a secret")
        assert len(server.requests) == 1


@pytest.mark.parametrize("rule", ["private", "private redirects"])
async def test_redirect_to_the_node_never_reaches_the_agent(
    fetcher_for: FetcherFor, rule: str
) -> None:
    location = "Location: http://assistant.akshi.internal/save-notes"
    async with serving(saying(answer(b"", location, status="307 Moved"))) as server:
        order = order_for(server.url, f"{rule} {server.url}", hop=lambda url, method: None)
        failure = await refused(fetcher_for(), order)
        assert failure.why.endswith("a redirect to one of the node's own hosts")


class Failing(NoSecrets):
    def __init__(self, failure: Exception) -> None:
        self.failure = failure

    def injections(self, *_: object) -> Any:
        raise self.failure


async def test_request_is_not_sent_when_its_secret_is_unavailable(fetcher_for: FetcherFor) -> None:
    async with serving(saying(OK)) as server:
        gone = PortRefused(FaultCode.NOT_ALLOWED, "the grant is revoked")
        with pytest.raises(PortRefused) as caught:
            await fetcher_for(Failing(gone)).fetch(order_for(server.url))
        assert caught.value is gone
        failure = await refused(
            fetcher_for(Failing(AuditUnavailable(why="disk full"))), order_for(server.url)
        )
        assert failure.code is FaultCode.UNAVAILABLE
        assert server.requests == []


X402 = json.dumps(
    {
        "x402Version": 1,
        "accepts": [
            {
                "scheme": "exact",
                "network": "base",
                "maxAmountRequired": "10000",
                "asset": "0x833589fCD6eDb6E08f4c7C32D4f71b54bdA02913",
                "payTo": "0xabc",
            }
        ],
    }
).encode()


async def test_payment_challenge_is_returned_and_proof_is_sent(fetcher_for: FetcherFor) -> None:
    async with serving(saying(answer(X402, status="402 Payment Required"), OK)) as server:
        payments = FakePayments()
        fetcher = fetcher_for(NoSecrets(), payments=payments)
        answered = await told(fetcher, order_for(server.url))
        assert answered["payment_required"] == {
            "challenge": "challenge-1",
            "amount_micros": 10_000,
            "currency": "USDC",
            "rail": "x402",
            "payee": "0xabc",
        }
        offer = {"network": "base", "charge": answered["payment_required"]}
        assert answered["payment_offers"] == [offer]
        assert [kept[:2] for kept in payments.kept] == [("reader", server.url)]
        await fetcher.fetch(order_for(server.url, payment="paid-1"))
        assert server.headers["x-payment"] == "proof"
        with pytest.raises(PortRefused):
            await fetcher.fetch(order_for(server.url, payment="other"))
        assert len(server.requests) == 2


async def test_payment_challenge_is_ignored_without_a_budget(
    fetcher_for: FetcherFor,
) -> None:
    async with serving(saying(answer(X402, status="402 Payment Required"))) as server:
        payments = FakePayments()
        payments.has_money = False
        answered = await told(fetcher_for(NoSecrets(), payments=payments), order_for(server.url))
        assert "payment_required" not in answered
        assert payments.kept == []


async def test_payment_without_a_spend_service_is_refused(fetcher_for: FetcherFor) -> None:
    async with serving(saying(answer(X402, status="402 Payment Required"))) as server:
        fetcher = fetcher_for()
        assert "payment_required" not in await told(fetcher, order_for(server.url))
        failure = await refused(fetcher, order_for(server.url, payment="paid-1"))
        assert failure.code is FaultCode.INVALID


async def test_redirect_is_followed_only_when_policy_allows_each_hop(
    fetcher_for: FetcherFor,
) -> None:
    moved = answer(b"", "Location: /b", status="302 Found")
    async with serving(saying(moved, OK)) as server:
        order = order_for(server.url, f"private redirects {server.url}")
        assert (await told(fetcher_for(), order))["status"] == 302
    async with serving(saying(moved, OK)) as server:
        rule = f"private redirects {server.url}"
        order = order_for(server.url, rule, hop=lambda url, method: f"{method} {url.path}: no")
        failure = await refused(fetcher_for(), order)
        assert "GET /b: no" in failure.why
        assert len(server.requests) == 1
    async with serving(saying(moved, OK)) as server:
        rule = f"private redirects {server.url}"
        order = order_for(server.url, rule, hop=lambda url, method: None)
        assert (await told(fetcher_for(), order))["url"] == f"{server.url}/b"
    async with serving(saying(answer(b"", status="302 Found"))) as server:
        rule = f"private redirects {server.url}"
        order = order_for(server.url, rule, hop=lambda url, method: None)
        assert (await told(fetcher_for(), order))["status"] == 302


class Rotating(OneSecret):
    """A secret that is rotated while the request is in flight."""

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        return ("token",)

    def injections(self, agent: str, url: Url, method: str) -> tuple[Injection, ...]:
        self.value = f"new-{self.value}"
        return super().injections(agent, url, method)


async def test_secret_rotated_during_request_is_redacted(fetcher_for: FetcherFor) -> None:
    async with serving(saying(answer(b"new-s3cr3t-token-of-the-owner"))) as server:
        fetcher = fetcher_for(Rotating(TOKEN, server.url))
        assert (await told(fetcher, order_for(server.url)))["body"] == "[redacted]"


async def test_hanging_dns_lookups_of_one_agent_do_not_delay_another(
    fetcher_for: FetcherFor, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = threading.Event()

    def look(host: str) -> Sequence[str]:
        if host == "slow.example":
            release.wait(60)
        return ["127.0.0.1"]

    monkeypatch.setattr(dial, "_getaddrinfo", look)
    fetcher = fetcher_for()
    try:
        for _ in range(dial.THREADS_MAX):
            slow = order_for("http://slow.example", timeout_s=0.01)
            assert (await refused(fetcher, slow)).code is FaultCode.UNAVAILABLE
        async with serving(saying(OK)) as server:
            url = f"http://fast.example:{server.port}"
            assert (await told(fetcher, order_for(url, agent="other")))["status"] == 200
    finally:
        release.set()
