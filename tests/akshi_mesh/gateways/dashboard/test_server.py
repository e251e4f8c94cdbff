"""Only the owner's browser sees a page, and only its own forms change anything."""

import socket
import ssl
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.config.section import WrongValue
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.gateways.dashboard.server import (
    CONNECTIONS_MAX,
    FORM_BYTES_MAX,
    REQUEST_S,
)
from akshi_mesh.gateways.listen import BACKLOG, LOOPBACK
from akshi_mesh.http.server import HEAD_S, REST_S, answer_requests
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, FakeApi, serving
from tests.akshi_mesh.http.certificates import server_tls

KEY = "anns-desk"  # the device's name, which only its owner sees


async def test_login_link_gives_access_to_dashboard() -> None:
    async with serving() as browser:
        await browser.log_in()
        reply = await browser.ask("/")
    assert reply.status == 200
    assert KEY in reply.text


async def test_requests_without_login_get_uniform_403() -> None:
    """Every path gives the same response, and no operation is called."""
    api = FakeApi()
    async with serving(api) as browser:
        replies = [await browser.ask(path) for path in ("/", "/approvals", "/no-such-page")]
        posted = await browser.ask("/logout", form={})
    assert {reply.status for reply in (*replies, posted)} == {403}
    assert len({reply.text for reply in replies}) == 1
    assert KEY not in replies[0].text
    assert api.calls == []


async def test_reused_login_link_is_refused_and_ends_session() -> None:
    async with serving() as browser:
        url = browser.dashboard.link().url
        path = "/login/" + url.rpartition("/")[2]
        browser.cookie = (await browser.ask(path)).headers["set-cookie"][6:].partition(";")[0]
        assert (await browser.ask("/")).status == 200
        thief = await browser.ask(path, cookie=None)
        assert thief.status == 403
        assert "set-cookie" not in thief.headers
        assert (await browser.ask("/")).status == 403, "or it was the owner who came second"


async def test_prefetch_does_not_consume_login_link() -> None:
    async with serving() as browser:
        path = "/login/" + browser.dashboard.link().url.rpartition("/")[2]
        assert (await browser.ask(path, sec_purpose="prefetch;prerender")).status == 503
        assert (await browser.ask(path)).status == 200


@pytest.mark.parametrize(
    "host", ["evil.example", "127.0.0.1", "localhost", "", "akshi-0123.localhost"]
)
async def test_dns_rebinding_is_refused(host: str) -> None:
    """A site whose name resolves here gets no page, and does not learn the real host name."""
    async with serving() as browser:
        await browser.log_in()
        reply = await browser.ask("/", host=f"{host}:{browser.dashboard.port}")
    assert reply.status == 421
    assert KEY not in reply.text
    assert browser.dashboard.host not in str(reply)


@pytest.mark.parametrize("origin", [None, "null", "https://evil.example", "http://{host}:8000"])
async def test_a_form_of_another_site_is_refused(origin: str | None) -> None:
    """This includes another port on the same host, even with the right token."""
    async with serving() as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf()}
        origin = origin and origin.format(host=browser.dashboard.host)
        assert (await browser.ask("/logout", form=form, origin=origin)).status == 403
        assert (await browser.ask("/")).status == 200
        assert (await browser.ask("/logout", form=form)).status == 303
        assert (await browser.ask("/")).status == 403


async def test_a_form_without_the_token_is_refused() -> None:
    async with serving() as browser:
        await browser.log_in()
        for form in ({}, {"csrf": ""}, {"csrf": browser.cookie}):
            assert (await browser.ask("/logout", form=form)).status == 403
        assert (await browser.ask("/")).status == 200


async def test_pages_cannot_be_framed_and_run_no_foreign_script() -> None:
    async with serving() as browser:
        await browser.log_in()
        for path in ("/", "/no-such-page", "/static/akshi.js"):
            headers = (await browser.ask(path)).headers
            policy = headers["content-security-policy"]
            assert "frame-ancestors 'none'" in policy
            assert "default-src 'none'" in policy
            assert "unsafe" not in policy
            assert headers["x-frame-options"] == "DENY"


async def test_cookie_is_httponly_samesite_and_host_only() -> None:
    async with serving() as browser:
        reply = await browser.ask("/login/" + browser.dashboard.link().url.rpartition("/")[2])
    parts = reply.headers["set-cookie"].lower().split("; ")
    assert {"httponly", "samesite=strict", "path=/"} <= set(parts)
    assert not any(part.startswith("domain") for part in parts)


async def test_an_unchanged_page_is_not_sent_again() -> None:
    async with serving() as browser:
        await browser.log_in()
        tag = (await browser.ask("/", x_akshi_live="1")).headers["etag"]
        again = await browser.ask("/", x_akshi_live="1", if_none_match=tag)
    assert (again.status, again.text) == (304, "")


async def test_unknown_path_shows_404_page() -> None:
    async with serving() as browser:
        await browser.log_in()
        reply = await browser.ask("/no-such-page")
    assert reply.status == 404
    assert "there is no such page" in reply.text


async def test_hostile_text_is_inert_and_secrets_are_removed() -> None:
    hostile = "<script>alert(1)</script>' onload='x hunter&2"
    api = FakeApi({node_operations.status: STATUS | {"network": hostile}})
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/")).text
    assert "<script>alert" not in text
    assert "onload='x" not in text
    assert "hunter" not in text


async def test_oversized_form_or_query_is_rejected() -> None:
    async with serving() as browser:
        await browser.log_in()
        assert (await browser.ask("/logout", form={"a": "b" * FORM_BYTES_MAX})).status == 400
        fields = {str(number): "" for number in range(2_000)}
        assert (await browser.ask("/logout", form=fields)).status == 400
        assert (await browser.ask("/?" + "a=&" * 2_000)).status == 400


async def test_anonymous_requests_are_rate_limited_without_blocking_owner(
    mock_clock: trio.testing.MockClock,
) -> None:
    """A flood without a cookie gets no pages, and does not lock the owner out."""
    mock_clock.rate = 0.2  # the limit allows one more request after half a minute
    async with serving(
        config=DashboardConfig(port=0, rate_limit=10, rate_limit_burst=10)
    ) as browser:
        replies = [(await browser.ask("/")).status for _ in range(11)]
        assert replies == [403] * 10 + [429]
        await browser.log_in()
        assert (await browser.ask("/")).status == 200


async def test_slow_client_is_disconnected(autojump_clock: trio.testing.MockClock) -> None:
    autojump_clock.autojump_threshold = 0.1  # the loop is idle while the kernel carries bytes
    async with serving() as browser:
        await browser.log_in()
        head = (
            f"POST /logout HTTP/1.1\r\nhost: {browser.host}\r\norigin: http://{browser.host}\r\n"
            f"cookie: akshi={browser.cookie}\r\ncontent-length: 9\r\n\r\n"
        )
        began_s = trio.current_time()
        assert await browser.send(head.encode() + b"csrf") == b""
        assert REQUEST_S <= trio.current_time() - began_s < REQUEST_S + 5


async def test_newest_session_cookie_is_found_among_others() -> None:
    async with serving() as browser:
        await browser.log_in()
        browser.cookie = f'old; other="\\"\\""; akshi={browser.cookie}; not_akshi=1'
        assert (await browser.ask("/")).status == 200


async def test_idle_connections_do_not_lock_owner_out(
    autojump_clock: trio.testing.MockClock,
) -> None:
    autojump_clock.autojump_threshold = 30  # the loop is idle while a thread renders the page
    async with serving() as browser, AsyncExitStack() as opened:
        refused = f"POST / HTTP/1.1\r\nhost: {browser.host}\r\ncontent-length: 9\r\n\r\n".encode()
        for number in range(CONNECTIONS_MAX + BACKLOG):
            stream = await trio.open_tcp_stream("127.0.0.1", browser.dashboard.port)
            await opened.enter_async_context(stream)
            await stream.send_all(refused if number % 2 else b"GET")
        await browser.log_in()
        assert (await browser.ask("/")).status == 200
        assert trio.current_time() < min(HEAD_S, REST_S)


@pytest.mark.parametrize("host", LOOPBACK)
async def test_dashboard_holds_its_port_on_both_loopback_addresses(host: str) -> None:
    """Browsers try ::1 before 127.0.0.1."""
    with socket.create_server((host, 0), family=_family(host)) as other:
        taken = other.getsockname()[1]
        async with serving(config=DashboardConfig(port=taken)) as browser:
            link = browser.dashboard.link()
            with pytest.raises(OSError, match="in use"):
                socket.create_server((host, link.port), family=_family(host))
    assert link.wanted_port == taken
    assert link.port > taken


def _family(host: str) -> int:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


async def test_host_name_changes_on_each_start() -> None:
    """After a restart, another user could take the old port and receive an open page's requests."""
    async with serving() as before, serving() as after:
        assert before.dashboard.host != after.dashboard.host


async def test_configured_certificate_enables_tls_only(tmp_path: Path) -> None:
    server_tls(tmp_path, ["akshi.localhost"])
    cert, key = str(tmp_path / "ca.pem"), str(tmp_path / "key.pem")
    config = DashboardConfig(port=0, host="akshi.localhost", tls_cert=cert, tls_key=key)
    async with serving(config=config) as browser:
        assert b"HTTP" not in await browser.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        browser.tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        url = browser.dashboard.link().url
        reply = await browser.ask("/login/" + url.rpartition("/")[2])
        assert url.startswith("https://")
        assert "Secure" in reply.headers["set-cookie"]
        await browser.log_in()
        assert KEY in (await browser.ask("/")).text
        assert (await browser.ask("/logout", form={"csrf": await browser.csrf()})).status == 303


async def test_a_renewed_certificate_is_served(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.process.certificate.CHECK_INTERVAL_S", 0.01)
    server_tls(tmp_path, ["akshi.localhost"])
    cert = str(tmp_path / "ca.pem")
    key = str(tmp_path / "key.pem")
    config = DashboardConfig(port=0, host="akshi.localhost", tls_cert=cert, tls_key=key)
    async with serving(config=config) as browser:
        with capture_logs() as events, trio.fail_after(30):
            server_tls(tmp_path, ["akshi.localhost"])
            while not any(event["event"] == "tls.reloaded" for event in events):
                await trio.sleep(0.01)
        browser.tls = ssl.create_default_context(cafile=cert)
        await browser.log_in()
        assert KEY in (await browser.ask("/")).text


async def test_invalid_certificate_is_reported(tmp_path: Path) -> None:
    (tmp_path / "x.pem").touch()
    path = str(tmp_path / "x.pem")
    config = DashboardConfig(port=0, tls_cert=path, tls_key=path)
    with pytest.RaisesGroup(pytest.RaisesExc(Unavailable, match="tls_cert")):
        async with serving(config=config):
            pass


def test_public_bind_requires_certificate_and_key() -> None:
    with pytest.raises(WrongValue, match="tls_cert"):
        DashboardConfig(bind="0.0.0.0")
    with pytest.raises(WrongValue, match="both"):
        DashboardConfig(tls_cert="cert.pem")


@pytest.mark.parametrize("is_owner", [False, True])
async def test_only_owner_keeps_connection_slot_without_reading(
    is_owner: bool, tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    """The clock is stopped, so no timeout frees the slot."""
    mock_clock.rate = 1
    async with serving() as browser:
        await browser.log_in()
    mock_clock.rate = 0
    cookie = f"Cookie: akshi={browser.cookie}\r\n" if is_owner else ""
    asked = f"GET /static/akshi.css HTTP/1.1\r\nHost: {browser.host}\r\n{cookie}\r\n".encode()
    path = str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        listener.setblocking(False)
        answer = partial(answer_requests, browser.dashboard, listener, connections_max=1)
        async with trio.open_nursery() as nursery, await trio.open_unix_socket(path) as slow:
            nursery.start_soon(answer)
            await slow.send_all(300 * asked)
            await trio.testing.wait_all_tasks_blocked()
            async with await trio.open_unix_socket(path) as other:
                await other.send_all(asked)
                await trio.testing.wait_all_tasks_blocked()
                assert other.socket.is_readable() != is_owner
            nursery.cancel_scope.cancel()
