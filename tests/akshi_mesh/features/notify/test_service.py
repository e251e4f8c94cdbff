"""The notification service tells an absent user that an approval request is waiting."""

import itertools
import json
from collections.abc import AsyncGenerator, Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from akshi_mesh.context.providers.owner import Waiting
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.features.notify.message import TEXT_CHARS_MAX, Notice, NotifyEvent, notice_of
from akshi_mesh.features.notify.service import ANSWER_S, NotifyService
from sandbox.errors import FaultCode, PortRefused
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.notify.webhook_receiver import (
    Receiver,
    receiver,  # noqa: F401 - a fixture
)
from tests.promises import world

# ruff: noqa: F811 - imported fixtures

pytestmark = pytest.mark.slow("processes")

Sent = list[Notice]


def question(number: int, what: str = "write", *, is_open: bool = True) -> Waiting:
    return Waiting(f"apr-{number}", "clerk", "self", "", is_open, f"clerk wants to {what}")


async def run_with(
    changes: list[Waiting | float], sent: Callable[[Notice], None], *, for_s: float, **keys: Any
) -> None:
    """Run the service on `changes`; a number is a pause in seconds."""

    async def scripted() -> AsyncGenerator[Waiting]:
        for change in changes:
            if isinstance(change, float):
                await trio.sleep(change)
            else:
                yield change
        await trio.sleep_forever()

    class Scripted(NotifyService):
        async def _send(self, message: Notice) -> None:
            sent(message)

    notify = Scripted(
        NotifyConfig(desktop=True, **keys or {"name": "server"}),
        scripted,
        secrets=cast(Any, None),
        cleaned=lambda text: text.replace("hunter2", "[secret]"),
    )
    with trio.move_on_after(for_s):
        async with trio.open_nursery() as nursery:
            await nursery.start(notify.run)


async def test_request_shown_in_chat_is_sent_only_if_it_stays_unanswered(autojump_clock):
    sent: Sent = []
    held = [replace(question(number), is_held=True) for number in (1, 2)]
    changes = [question(1), *held, 30.0, question(1, is_open=False), 30.0, question(2)]
    await run_with([*changes, 30.0, held[1], 30.0, question(2)], sent.append, for_s=300)
    assert [message.ids for message in sent] == [("apr-2",)]


async def test_simultaneous_requests_are_batched_into_one_message(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sent: Sent = []
    await run_with([question(1), question(2), 60.0, question(3)], sent.append, for_s=300)
    assert [message.title for message in sent] == ["2 approval requests", "clerk asks"]
    assert sent[0].ids == ("apr-1", "apr-2")
    assert sent[1].text == "server: clerk wants to write"


async def test_json_webhook_body_has_the_documented_keys(monkeypatch, autojump_clock):
    bodies = []

    async def post(_url, _headers, body, **_):
        bodies.append(json.loads(body))
        return 200, b""

    async def changes():
        yield question(1)
        await trio.sleep_forever()

    monkeypatch.setattr("akshi_mesh.features.notify.service.post", post)
    config = NotifyConfig(webhook=Url.parse("http://127.0.0.1:9/hook"))
    secrets = SimpleNamespace(injections=lambda *_: ())
    with trio.move_on_after(60):
        await NotifyService(config, changes, secrets=secrets, cleaned=str).run()
    assert list(map(list, bodies)) == [["title", "text", "ids", "node", "url", "task_ids"]]


async def test_answered_request_is_not_sent_and_open_one_only_once(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sent: Sent = []
    changes = [
        question(1),
        question(1, is_open=False),  # before the message is sent
        question(2),
        30.0,
        question(2),
        30.0,
        question(3, is_open=False),
    ]
    await run_with(changes, sent.append, for_s=300)
    assert [message.ids for message in sent] == [("apr-2",)]


async def test_failed_message_is_retried_with_backoff(
    autojump_clock: trio.testing.MockClock,
) -> None:
    times: list[float] = []

    def fail(_: Notice) -> None:
        times.append(trio.current_time())
        if len(times) < 5:
            raise Unreachable("no")

    await run_with([question(1)], fail, for_s=5_000)
    pauses = [round(after - before) for before, after in itertools.pairwise(times)]
    assert pauses == [11, 21, 41, 81]


async def test_message_holds_no_secret_and_no_control_character(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sent: Sent = []
    await run_with([question(1, "a\x1b[2J\nhunter2" + 5_000 * "x")], sent.append, for_s=60)
    (message,) = sent
    assert message.text.startswith("server: clerk wants to a [2J [secret]xx")
    assert len(message.text) < TEXT_CHARS_MAX + 30


async def test_peer_agent_name_is_sanitized_to_one_line(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A NUL in a notify-send argument, or a newline in a header, would cause an error."""
    sent: Sent = []
    await run_with([Waiting("apr-1", "a\0\r\nb", "bob", "x", is_open=True)], sent.append, for_s=60)
    assert [(message.title, message.text) for message in sent] == [
        ("a   b asks", "server: a   b on bob: x")
    ]


async def test_revoked_webhook_secret_is_retried_without_crashing(
    receiver: Receiver, autojump_clock: trio.testing.MockClock
) -> None:
    class Secrets:
        asked = 0

        def injections(self, *_: object) -> tuple[()]:
            self.asked += 1
            raise PortRefused(FaultCode.NOT_ALLOWED, "the grant is revoked")

    async def changes() -> AsyncGenerator[Waiting]:
        yield question(1)
        await trio.sleep_forever()

    config, secrets = NotifyConfig(webhook=Url.parse(receiver.url)), Secrets()
    notify = NotifyService(config, changes, secrets=cast(Any, secrets), cleaned=str)
    with trio.move_on_after(60):
        await notify.run()
    assert secrets.asked > 1


async def test_webhook_gets_text_format_and_desktop_gets_no_content(
    receiver: Receiver, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The text format is what ntfy reads. Other users can see the arguments of notify-send."""
    program = tmp_path / "notify-send"
    program.write_text(f'#!/bin/sh\nprintf "%s\\n" "$@" > {tmp_path}/shown\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    config = NotifyConfig(webhook=Url.parse(receiver.url), format="text", desktop=True)

    class NoSecrets:
        def injections(self, *_: object) -> tuple[()]:
            return ()

    notify = NotifyService(config, cast(Any, None), secrets=cast(Any, NoSecrets()), cleaned=str)
    # A peer chooses the name. Its control characters were replaced by spaces.
    await notify._send(Notice("  clerk asks", "a <b>bold</b> one", ("apr-1",)))
    headers, body = receiver.got.get(timeout=0)
    assert (headers["Title"], body) == ("clerk asks", b"a <b>bold</b> one")
    shown = (tmp_path / "shown").read_text().splitlines()
    assert shown == [
        "--app-name=Akshi",
        "An approval request is waiting",
        "akshi-node approvals list",
    ]
    program.write_text("#!/bin/sh\nexit 1\n")  # as on a machine without a desktop
    await notify._send(Notice("clerk asks", "again", ("apr-1",)))
    assert receiver.got.get(timeout=0)[1] == b"again"
    receiver.server.shutdown()
    receiver.server.server_close()
    with pytest.raises(Unreachable, match="cannot be reached"):
        await notify._send(Notice("clerk asks", "?", ()))


async def test_unresponsive_desktop_notifier_times_out(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """Otherwise, no later message would be sent, not even to the webhook."""
    monkeypatch.setattr(trio, "run_process", lambda *_, **__: trio.sleep(10 * ANSWER_S))
    config, nothing = NotifyConfig(desktop=True), cast(Any, None)
    notify = NotifyService(config, nothing, secrets=nothing, cleaned=str)
    with pytest.raises(Unreachable, match="did not respond"):
        await notify._send(Notice("clerk asks", "?", ()))


def test_running_node_notifies_webhook_of_approval_request(receiver: Receiver) -> None:
    asking = (
        world.agent("scribe", "scribe", capabilities=["journal"])
        + "[agents.approval]\njournal = true\n"
    )
    with world.directory() as directory:
        node = world.node(directory, "n", f'[notify]\nwebhook = "{receiver.url}"\n' + asking)
        with world.running(node):
            node.must("task", "send", "self/scribe", "a line", "--no-wait")
            _, body = receiver.got.get(timeout=world.WAIT_S)
            (waiting,) = node.must("approvals", "list", "--json").objects
    told = json.loads(body)
    assert told["title"] == "scribe asks"
    assert told["ids"] == [waiting["id"]]
    assert "scribe wants to" in told["text"]
    assert told["url"] == "", "the name of a local dashboard is for the owner's browser alone"
    assert "\n" not in told["text"], "the values are sent only with `details`"


def test_notice_links_to_request_and_fits_ntfy_limit():
    ends = [NotifyEvent("end", f"{n}", "a", "𝔞" * 500, f"/tasks/{n}") for n in range(20)]
    events = [*ends, NotifyEvent("approval", "apr-1", "a", "a wants to", "/approvals/self/apr-1")]
    notice = notice_of(events, node="server", dashboard="https://n.example", cleaned=str)
    assert notice.link == "https://n.example/open/approvals/self/apr-1"
    assert notice.text.endswith(f"…\n{notice.link}")
    assert len(notice.text.encode()) < 4_096
    assert (notice.title, notice.ids) == ("21 notifications", ("apr-1",))


def test_multiline_value_is_indented_so_it_cannot_forge_lines():
    event = NotifyEvent(
        "approval", "apr-1", "a", "a wants to", "/", (("text", "milk\nserver: \x1bok"),)
    )
    notice = notice_of([event], node="server", dashboard="", cleaned=str)
    assert notice.text == "server: a wants to\n  text: milk\n    server:  ok"


async def test_a_new_device_is_announced(autojump_clock):
    sent = []

    class Recording(NotifyService):
        async def _send(self, message):
            sent.append(message)

    config = NotifyConfig(desktop=True, name="server", events=())
    notify = Recording(config, None, secrets=None, cleaned=str)
    notify.announce_device("laptop added extra to your devices")
    with trio.move_on_after(60):
        await notify.run()
    assert sent == [Notice("A device was added", "server: laptop added extra to your devices", ())]
