"""Every defense works behind a proxy, and a paired browser stays logged in until removed."""

import json
import re
import socket
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.config.section import WrongValue
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.dashboard.config import DashboardConfig, parse_public_url
from akshi_mesh.features.dashboard.pairings import Pairings
from akshi_mesh.features.task import operations as task
from akshi_mesh.gateways.dashboard.proxied import listening_at
from akshi_mesh.gateways.dashboard.server import ROUTES
from akshi_mesh.gateways.dashboard.session import LINK_S
from akshi_mesh.gateways.dashboard.view import Post
from akshi_mesh.program.hook_providers import home_hooks
from sync.errors import StoreError
from tests.akshi_mesh.features.audit.logs import SmallLog
from tests.akshi_mesh.gateways.dashboard.pages.world import hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import Browser, FakeApi, serving

HOST, KEY = "node.example.net", "anns-desk"
CONFIG = DashboardConfig(port=0, public_url=parse_public_url(HOST), rate_limit_burst=1_000)
REQUEST = "/approvals/self/apr-0123456789abcdef"
FORGED = {
    "forwarded": f"for=127.0.0.1;host={HOST};proto=https",
    "x_forwarded_host": HOST,
    "x_forwarded_proto": "https",
    "x_forwarded_for": "127.0.0.1",
    "x_forwarded_user": "owner",
    "x_real_ip": "127.0.0.1",
    "tailscale_user_login": "owner@example.net",
}


class Phone(Browser):
    """Sends requests as a reverse proxy would forward them."""

    async def ask(self, path, *, form=None, **headers):
        usual = {"host": HOST, "cookie": f"__Host-akshi={self.cookie}" if self.cookie else None}
        if form is not None:
            usual["origin"] = f"https://{HOST}"
        return await super().ask(path, form=form, **usual | headers)

    async def use(self, link):
        reply = await self.ask(urlsplit(link.url).path)
        self.cookie = reply.headers.get("set-cookie", "").partition(";")[0].partition("=")[2]
        return reply

    async def pair(self, *, is_limited=False):
        return await self.use(self.dashboard.pairing_link(None, is_limited=is_limited))

    async def status(self, path="/approvals", **headers):
        return (await self.ask(path, **headers)).status


class PairingApi(FakeApi):
    async def call(self, caller, operation, /, *args, **kwargs):
        if operation.feature == "dashboard":
            return await operation.function(self, *args, **kwargs)
        return await super().call(caller, operation, *args, **kwargs)


@pytest.fixture
def small():
    return SmallLog()


@pytest.fixture
def pairings(small):
    return Pairings(small.database, small.log)


@asynccontextmanager
async def behind_proxy(pairings, config=CONFIG, api=None):
    api = api or PairingApi()
    api.pairings = pairings
    async with serving(api, config, pairings) as browser:
        yield Phone(browser.dashboard)


async def test_the_login_outlasts_a_restart(small, pairings):
    async with behind_proxy(pairings) as phone:
        cookie = (await phone.pair()).headers["set-cookie"].lower().split("; ")
    assert {"secure", "httponly", "samesite=strict", "path=/", "max-age=34560000"} <= set(cookie)
    assert phone.cookie not in str(small.database.rows("SELECT * FROM paired_browsers"))
    async with behind_proxy(Pairings(small.database, small.log)) as later:
        later.cookie = phone.cookie
        assert "(this browser)" in (await later.ask("/browsers")).text
        form = {"csrf": await later.csrf()}
        assert await later.status("/browsers/phone/remove", form=form) == 303
        assert await later.status() == 403
    assert pairings.listed() == []


@pytest.mark.parametrize("path", ["/tasks", "/chat/self/clerk"])
async def test_form_from_before_a_restart_is_refused_and_keeps_its_text(pairings, path):
    api = hostile_node()
    async with behind_proxy(pairings, api=api) as phone:
        await phone.pair()
        form = {"csrf": await phone.csrf("/tasks"), "target": "clerk", "text": "delete order 17"}
        assert await phone.status("/tasks", form=form) == 303
    api.calls.clear()
    async with behind_proxy(pairings, api=api) as later:
        later.cookie = phone.cookie
        for _ in range(2):
            reply = await later.ask(path, form=form)
            assert reply.status == 400
            assert "restarted" in reply.text
            assert "delete order 17" in reply.text
        assert task.send.name not in dict(api.calls)
        form["csrf"] = re.search('name="csrf" value="(.*?)"', reply.text)[1]
        assert await later.status("/tasks", form=form) == 303
        assert task.send.name in dict(api.calls)


async def test_ordinary_login_link_does_not_change_pairings(pairings):
    async with behind_proxy(pairings) as phone:
        assert (
            "max-age" not in (await phone.use(phone.dashboard.link())).headers["set-cookie"].lower()
        )
        assert (await phone.status(), pairings.listed()) == (200, [])
        await phone.pair()
        cookie = phone.cookie
        await phone.use(phone.dashboard.link())
        assert (phone.cookie, len(pairings.listed())) == (cookie, 1)


async def test_logging_out_removes_the_pairing(pairings):
    async with behind_proxy(pairings) as phone:
        await phone.pair(is_limited=True)
        assert await phone.status("/logout", form={"csrf": await phone.csrf("/approvals")}) == 303
        assert (await phone.status(), pairings.listed()) == (403, [])


async def test_reused_pairing_link_revokes_pairing(pairings):
    async with behind_proxy(pairings) as phone:
        link = phone.dashboard.pairing_link(None, is_limited=False)
        await phone.use(link)
        assert (await Phone(phone.dashboard).use(link)).status == 403
        assert (await phone.status(), pairings.listed()) == (403, [])


async def test_expired_pairing_link_is_refused(pairings, mock_clock):
    mock_clock.rate = 1
    async with behind_proxy(pairings) as phone:
        link = phone.dashboard.pairing_link(None, is_limited=False)
        mock_clock.jump(LINK_S + 1)
        assert ((await phone.use(link)).status, pairings.listed()) == (403, [])


async def test_removing_browser_aborts_its_open_request(pairings):
    async with behind_proxy(pairings) as phone:
        await phone.pair()
        head = (
            f"POST /logout HTTP/1.1\r\nhost: {HOST}\r\norigin: https://{HOST}\r\n"
            f"cookie: __Host-akshi={phone.cookie}\r\ncontent-length: 9\r\n\r\n"
        )
        async with await trio.open_tcp_stream("127.0.0.1", phone.dashboard.port) as stream:
            await stream.send_all(head.encode())
            await trio.testing.wait_all_tasks_blocked(0.05)
            pairings.remove("phone")
            await stream.send_all(b"csrf=1234")
            assert await stream.receive_some() == b""


async def test_removal_applies_despite_disk_failure_and_can_be_retried(small, pairings):
    async with behind_proxy(pairings) as phone:
        await phone.pair()
        failure = patch.object(
            type(small.database), "transaction", side_effect=StoreError("node.db", why="no")
        )
        with failure, pytest.raises(StoreError):
            pairings.remove("phone")
        assert await phone.status() == 403
    pairings.remove("phone")
    assert pairings.listed() == []


async def test_cookie_is_invalid_after_public_url_changes(pairings):
    """Whoever takes over the old host name also receives the cookie."""
    async with behind_proxy(pairings) as phone:
        await phone.pair()
    moved = replace(CONFIG, public_url=parse_public_url("new.example.net"))
    async with behind_proxy(pairings, moved) as thief:
        thief.cookie = phone.cookie
        assert await thief.status(host="new.example.net") == 403


def test_a_restored_backup_has_no_paired_browser(small, pairings):
    pairings.add(b"hash", None, url=f"https://{HOST}", is_limited=False)
    (remove,) = (hook for hook in home_hooks().on_restore if "dashboard" in hook.__module__)
    assert len(remove(small.database)) == 1
    remove(SmallLog().database)  # from a release without the table
    assert pairings.listed() == []


async def test_forged_proxy_headers_have_no_effect(pairings):
    api = PairingApi()
    async with behind_proxy(pairings, api=api) as phone:
        assert await phone.status(**FORGED) == 403
        await phone.pair()
        for host in ("evil.example", "127.0.0.1", "localhost", f"{HOST}.evil.example", ""):
            assert await phone.status(host=host, **FORGED) == 421
        assert await phone.status(cookie=f"akshi={phone.cookie}") == 403, "a sibling can set that"
        assert api.calls == []
        evil = {"x_forwarded_host": "evil.example", "forwarded": "host=evil.example;proto=http"}
        reply = await phone.ask("/approvals", x_forwarded_proto="http", **evil)
    assert "evil" not in str(reply)
    assert "Secure" in reply.headers["set-cookie"]
    assert "frame-ancestors 'none'" in reply.headers["content-security-policy"]


async def test_forged_addresses_do_not_bypass_anonymous_rate_limit(pairings, mock_clock):
    mock_clock.rate = 0.2  # the limit allows one more request after half a minute
    async with behind_proxy(pairings, replace(CONFIG, rate_limit=10, rate_limit_burst=10)) as phone:
        found = [await phone.status(x_forwarded_for=f"192.0.2.{n}") for n in range(11)]
        assert found == [403] * 10 + [429]
        assert await phone.status(f"/open{REQUEST}") == 200
        await phone.pair()
        assert await phone.status() == 200


async def test_a_form_of_another_site_is_refused(pairings):
    async with behind_proxy(pairings) as phone:
        await phone.pair()
        await (other := Phone(phone.dashboard)).pair()
        form = {"csrf": await phone.csrf()}
        for origin in (None, "null", f"http://{HOST}", "https://next.example.net"):
            forged = {"origin": origin, "x_forwarded_host": "next.example.net"}
            assert await phone.status("/logout", form=form, **forged) == 403
        port = {"origin": f"https://{HOST}:8443", "host": f"{HOST}:8443"}
        assert await phone.status("/logout", form=form, **port) == 403
        for token in ("", phone.cookie, await other.csrf()):
            assert await phone.status("/logout", form={"csrf": token}) == 403
        assert await phone.status() == 200


async def test_limited_browser_is_refused_outside_chat_and_approvals(pairings):
    api = PairingApi()
    async with behind_proxy(pairings, api=api) as phone:
        await phone.pair(is_limited=True)
        page = (await phone.ask("/approvals")).text
        assert set(re.findall(r'<a [^>]*href="(/\w*)', page)) <= {"/", "/chat", "/approvals"}
        assert (await phone.ask("/")).headers["location"] == "/chat"
        csrf, refused = await phone.csrf("/approvals"), 0
        api.calls.clear()
        for _, route in ROUTES:
            is_of_a_task = route.path in {"/tasks/{id}", "/tasks/{id}/cancel", "/tasks/{id}/file"}
            if not is_of_a_task and route.path.split("/")[1] not in {
                "",
                "chat",
                "approvals",
                "logout",
            }:
                form = {"csrf": csrf} if isinstance(route, Post) else None
                reply = await phone.ask(re.sub(r"\{.*?\}", "phone", route.path), form=form)
                assert (reply.status, "only for chat" in reply.text) == (403, True), route.path
                refused += 1
    assert refused > 50
    assert {name for name, _ in api.calls} == {"status", "devices_own_name"}
    assert len(pairings.listed()) == 1


async def test_limited_browser_is_not_shown_reminders_or_changes(pairings):
    api = PairingApi()
    async with behind_proxy(pairings, api=api) as phone:
        await phone.pair(is_limited=True)
        for headers in ({}, {"x_akshi_live": "1"}):
            reply = await phone.ask("/", **headers)
            assert (reply.status, reply.text) == (303, "")
    assert {name for name, _ in api.calls} == {"status", "devices_own_name"}


@pytest.mark.parametrize("is_limited", [False, True])
async def test_limited_browser_is_an_untrusted_chat_except_for_undo(pairings, is_limited):
    api = PairingApi({chat.command: chat.CommandReply("Done.")})
    async with behind_proxy(pairings, api=api) as phone:
        await phone.pair(is_limited=is_limited)
        csrf = await phone.csrf("/approvals")
        for text in ("/model large", "/undo"):
            await phone.ask("/chat/self/assistant", form={"csrf": csrf, "text": text})
    trusted = [passed["is_trusted"] for name, passed in api.calls if name == "chat_command"]
    assert trusted == [not is_limited, True]


async def test_notification_link_grants_no_access(pairings):
    api = PairingApi()
    async with behind_proxy(pairings, api=api) as phone:
        reply = await phone.ask(f"/open{REQUEST}")
        assert f'content="0;url={REQUEST}"' in reply.text
        assert "set-cookie" not in reply.headers
        assert KEY not in reply.text
        assert await phone.status(REQUEST) == 403
        assert await phone.status(REQUEST, form={"answer": "allow"}) == 403
        for path in ("/", "/approvals", "//evil.example", "/chat/../machine?c=1", "/login/x"):
            assert await phone.status(f"/open{path}") == 403
    assert api.calls == []


async def test_web_app_manifest_and_icon_are_public(pairings):
    async with behind_proxy(pairings) as phone:
        await phone.pair()
        (path,) = re.findall(r'rel="manifest" href="(.*?)"', (await phone.ask("/")).text)
        manifest = json.loads((await phone.ask(path, cookie=None)).text)
        (icon,) = manifest["icons"]
        answer = await phone.send(
            f"GET {icon['src']} HTTP/1.1\r\nhost: {HOST}\r\nconnection: close\r\n\r\n".encode()
        )
    assert b"\r\n\r\n\x89PNG" in answer


async def test_port_in_use_is_an_error_behind_proxy(pairings):
    with socket.create_server(("127.0.0.1", 0)) as other:
        config = replace(CONFIG, port=other.getsockname()[1])
        with pytest.RaisesGroup(pytest.RaisesExc(Unavailable, match="is not free")):
            async with behind_proxy(pairings, config):
                pass


def test_unix_socket_refuses_existing_file_and_shared_directory(tmp_path):
    path = str(tmp_path / "s")
    for _ in range(2):  # the second run finds the first run's file
        with listening_at(path), socket.socket(socket.AF_UNIX) as proxy:
            proxy.connect(path)
    (tmp_path / "file").write_text("mine")
    with pytest.raises(Unavailable, match="in use"), listening_at(str(tmp_path / "file")):
        pass
    tmp_path.chmod(0o1777)
    with pytest.raises(Unavailable, match="other users"), listening_at(path):
        pass


def test_settings_that_would_have_no_effect_are_refused():
    with pytest.raises(WrongValue, match="remove 'host'"):
        replace(CONFIG, host=HOST)
    with pytest.raises(WrongValue, match="needs public_url"):
        DashboardConfig(socket="/run/s")
