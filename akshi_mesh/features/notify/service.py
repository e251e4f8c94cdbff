"""Send a message when a question of an agent waits for a person.

    questions ──▶ `_collect` ──▶ waiting ──▶ `_send_notifications` ──▶ webhook, desktop

One message covers all questions that are new since the last one. What is answered before it was
sent is left out. A message that fails is sent again, later and later.

    POST webhook     {"title": "clerk asks", "text": "…", "ids": ["apr-…"]}      format = "json"
    POST webhook     Title: clerk asks; the text is the body                     format = "text"
"""

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.errors import Unreachable
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.http.client import post
from akshi_mesh.node_context import NodeContext, Waiting
from akshi_mesh.process.containment import contained
from sandbox.errors import RequestFailed, SandboxError
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.ports import SecretsPort

SECRETS_USER: Final = "notify"  # for `akshi-node secrets set NAME --agent notify`
GATHER_S: Final = 1.0  # an agent often asks several questions at once
PAUSE_S: Final = 10.0  # between two messages
PAUSE_MAX_S: Final = 600.0  # between two attempts that fail
ANSWER_S: Final = 20.0
ANSWER_BYTES_MAX: Final = 65_536
TEXT_CHARS_MAX: Final = 400
NAMED_MAX: Final = 10  # questions in one text; the others are counted
TABLES: Final[tuple[str, ...]] = ()
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Notice:
    """One message to a person."""

    title: str
    text: str
    ids: tuple[str, ...]


class NotifyService:
    """Tells a person about questions; start it with ``await nursery.start(notify.run)``.

    Args:
        config: [notify].
        changes: returns what waits now, then each of these whenever it changes.
        secrets: adds credentials to requests.
        cleaned: removes secrets from a text.
    """

    def __init__(
        self,
        config: NotifyConfig,
        changes: Callable[[], AsyncGenerator[Waiting]],
        *,
        secrets: SecretsPort,
        cleaned: Callable[[str], str],
    ) -> None:
        self._config = config
        self._changes = changes
        self._secrets = secrets
        self._cleaned = cleaned
        self._waiting: dict[tuple[str, str], Waiting] = {}  # not sent yet, by place and id
        self._notified: set[tuple[str, str]] = set()  # open questions that were sent already
        self._is_new = Signal()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send messages until cancelled. Return at once if nobody wants any."""
        task_status.started()
        if self._config.webhook is None and not self._config.desktop:
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._collect)
            nursery.start_soon(self._send_notifications)

    async def _collect(self) -> None:
        async with aclosing(self._changes()) as changes:
            async for one in changes:
                key = one.place, one.id
                if not one.is_open:
                    self._waiting.pop(key, None)
                    self._notified.discard(key)
                elif key not in self._notified:
                    self._waiting[key] = one
                    self._is_new.notify()

    async def _send_notifications(self) -> NoReturn:
        backoff, failures = Backoff(PAUSE_S, PAUSE_MAX_S, jitter=0), 0
        while True:
            await self._is_new.wait()
            await trio.sleep(GATHER_S)
            self._is_new.clear()
            if not self._waiting:  # all are answered already
                continue
            named, is_sent = list(self._waiting), False
            pause_s = backoff.pause_s(failures + 1)
            with contained("notify.failed", again_s=pause_s):
                await self._send(self._message(list(self._waiting.values())))
                is_sent = True
            if not is_sent:
                self._is_new.notify()
                await trio.sleep(pause_s)
                failures += 1
                continue
            for key in named:
                if self._waiting.pop(key, None) is not None:  # else it was answered meanwhile
                    self._notified.add(key)
            failures = 0
            await trio.sleep(PAUSE_S)

    def _message(self, waiting: list[Waiting]) -> Notice:
        """Return the message about all of `waiting`, without secrets and control characters."""
        who = self._short(waiting[0].who)  # a peer writes the name of its agent, too
        title = f"{who} asks" if len(waiting) == 1 else f"{len(waiting)} questions"
        lines = [
            f"{self._short(one.who)} on {one.place}: {self._short(one.what)}"
            for one in waiting[:NAMED_MAX]
        ]
        if len(waiting) > NAMED_MAX:
            lines.append(f"and {len(waiting) - NAMED_MAX} more")
        return Notice(title, "\n".join(lines), tuple(one.id for one in waiting))

    def _short(self, text: str) -> str:
        shown = self._cleaned(text)[:TEXT_CHARS_MAX]
        return "".join(letter if letter.isprintable() else " " for letter in shown)

    async def _send(self, message: Notice) -> None:
        """Send `message` in all configured ways. One that arrives is enough."""
        ways = [_show_on_desktop] if self._config.desktop else []
        if self._config.webhook is not None:
            ways.append(self._post)
        failures: list[str] = []
        for way in ways:
            try:
                await way(message)
            except (Unreachable, SandboxError) as failure:  # also if its secret was revoked
                failures.append(str(failure))
        if len(failures) == len(ways):
            raise Unreachable("; ".join(failures))
        for why in failures:
            log.warning("notify.failed", why=why)

    async def _post(self, message: Notice) -> None:
        url = self._config.webhook
        assert url is not None
        # The path and the query of such an address are often its secret.
        place = f"{url.host}:{url.port}"
        headers = {
            one.header: one.value for one in self._secrets.injections(SECRETS_USER, url, "POST")
        }
        if self._config.format == "json":
            headers["Content-Type"] = "application/json"
            content = {"title": message.title, "text": message.text, "ids": message.ids}
            body = json.dumps(content)
        else:
            headers["Content-Type"] = "text/plain; charset=utf-8"
            # A header with a space at its start or end would be refused.
            headers["Title"] = message.title.strip().encode("ascii", "replace").decode()
            body = message.text
        header_pairs = tuple(headers.items())
        try:
            with trio.fail_after(ANSWER_S):
                status, _ = await post(
                    url, header_pairs, body.encode(), is_private=True, bytes_max=ANSWER_BYTES_MAX
                )
        except trio.TooSlowError:
            raise Unreachable(f"{place} did not answer in {ANSWER_S:g} s") from None
        except RequestFailed as failure:
            raise Unreachable(f"{place} cannot be reached") from failure
        if not 200 <= status < 300:
            raise Unreachable(f"{place} answered {status}")


def build(node: NodeContext) -> NotifyService:
    """Construct the service of a running node."""
    config = node.config.section(NotifyConfig)
    service = NotifyService(config, node.hooks.waiting, secrets=node.secrets, cleaned=node.cleaned)
    node.runs.append(service.run)
    return service


async def _show_on_desktop(message: Notice) -> None:
    """Show the number of questions, with the program of the freedesktop standard.

    It takes its text only as arguments, which all users of the machine can read.
    """
    count = len(message.ids)
    title = "A question waits" if count == 1 else f"{count} questions wait"
    words = ["notify-send", "--app-name=Akshi", title, "akshi-node approvals list"]
    try:
        with trio.fail_after(ANSWER_S):
            done = await trio.run_process(words, check=False, capture_stderr=True)
    except trio.TooSlowError:
        raise Unreachable(f"notify-send did not answer in {ANSWER_S:g} s") from None
    except OSError as failure:
        raise Unreachable("no program notify-send: apt install libnotify-bin") from failure
    if done.returncode:
        stderr = done.stderr.decode(errors="replace").strip()[:200]
        raise Unreachable(f"notify-send: {stderr}")
