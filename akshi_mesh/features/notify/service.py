"""Send a message when something waits for a person, or a long task has ended.

    requests ──▶ `_collect` ──────┬─▶ events ─▶ `_send_notifications` ──▶ webhook, desktop
    tasks ─────▶ `_watch_tasks` ──┘

One message covers all that is new since the last one. What is answered before it was sent is left
out. A message that fails is sent again, later and later.

    POST webhook     {"title": "clerk asks", "text": "…", "ids": ["apr-…"], …}   format = "json"
    POST webhook     Title: clerk asks; Click: the link; the text is the body    format = "text"
"""

import json
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Final, NoReturn, get_args

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.context.hooks import Waiting
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.notify.config import Event, Format, NotifyConfig
from akshi_mesh.features.notify.message import Notice, NotifyEvent, notice_of
from akshi_mesh.features.notify.operations import SentTest
from akshi_mesh.features.notify.tasks import TaskEventPoller
from akshi_mesh.http.client import post
from akshi_mesh.process.config_change import config_file, set_in_node
from akshi_mesh.process.containment import contained
from sandbox.errors import MalformedInput, RequestFailed, SandboxError
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

SECRETS_USER: Final = "notify"  # for `akshi-node secrets set NAME --agent notify`
GATHER_S: Final = 1.0  # an agent often asks several questions at once
PAUSE_S: Final = 10.0  # between two messages
PAUSE_MAX_S: Final = 600.0  # between two attempts that fail
POLL_S: Final = 2.0  # between two polls of the tasks
ANSWER_S: Final = 20.0
ANSWER_BYTES_MAX: Final = 65_536
ENDS_MAX: Final = 100  # of ended tasks that wait for a message; the oldest goes
TABLES: Final[tuple[str, ...]] = ()
log = structlog.get_logger()


class NotifyService:
    """Tells a person what is new; start it with ``await nursery.start(notify.run)``.

    Args:
        config: [notify].
        changes: returns what waits now, then each of these whenever it changes.
        secrets: adds credentials to requests.
        cleaned: removes secrets from a text.
        tasks: finds the events of tasks.
        dashboard: returns the address for links, or an empty text.
        keep: writes keys of [notify], and lets the node take them.
    """

    def __init__(
        self,
        config: NotifyConfig,
        changes: Callable[[], AsyncGenerator[Waiting]],
        *,
        secrets: SecretsPort,
        cleaned: Callable[[str], str],
        tasks: TaskEventPoller | None = None,
        dashboard: Callable[[], str] = str,
        keep: Callable[[Mapping[str, object]], Awaitable[None]] | None = None,
    ) -> None:
        self._config = config
        self._changes = changes
        self._secrets = secrets
        self._cleaned = cleaned
        self._tasks = tasks
        self._dashboard = dashboard
        self._keep = keep
        self._events: dict[tuple[str, str], NotifyEvent] = {}  # not sent yet, by kind and path
        self._notified: set[tuple[str, str]] = set()  # open questions that were sent already
        self._is_new = Signal()
        self._is_changed = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send messages until cancelled. While nobody wants any, it only waits."""
        task_status.started()
        while True:
            async with trio.open_nursery() as nursery:
                if self._config.is_on:
                    nursery.start_soon(self._send_notifications)
                    if "approval" in self._config.events:
                        nursery.start_soon(self._collect)
                    if self._tasks is not None and {"question", "end"} & {*self._config.events}:
                        nursery.start_soon(self._watch_tasks, self._tasks)
                await self._is_changed.wait()
                nursery.cancel_scope.cancel()
            self._events.clear()
            self._notified.clear()  # the new receiver hears of the requests that wait

    def change(self, config: NotifyConfig) -> None:
        """Follow another configuration."""
        if config != self._config:
            self._config = config
            self._is_changed.notify()

    async def set(
        self, webhook: str, *, format: Format, name: str | None, details: bool
    ) -> SentTest:
        """Send a test to `webhook`, and keep it if that arrives.

        Raises:
            BadRequest: the address is malformed.
            Unreachable: the test has not arrived.
        """
        try:
            url = Url.parse(webhook.strip())
        except MalformedInput as malformed:  # its words would repeat the address
            why = "expected an address such as https://ntfy.example.net/TOPIC, without a password"
            raise BadRequest(why) from malformed
        if format == "text" and url.path == "/":
            raise BadRequest(f"add the name of a topic to the address: {url.origin}/TOPIC")
        name = name or self._config.name
        sent = await self.test(NotifyConfig(webhook=url, format=format, name=name))
        assert self._keep is not None, "the node runs"
        values = {"webhook": str(url), "format": format, "name": name, "details": details or None}
        await self._keep({**values, "events": list(get_args(Event))})
        return sent

    async def test(self, config: NotifyConfig | None = None) -> SentTest:
        """Send a test in each way of `config`, or of [notify]. Raises Unreachable if one fails."""
        config = config or self._config
        link = self._dashboard()
        if not config.is_on:
            raise Denied("no notifications are set up", hint="akshi-node notify set --ntfy URL")
        text = f"{_name_of(config)}: notifications of this node arrive here\n{link}".strip()
        ways = self._ways(config)
        for way in ways.values():
            await way(Notice("Test", text, (), link=link))
        return SentTest(tuple(ways), has_link=bool(link))

    async def turn_off(self) -> None:
        """Remove the receivers from [notify]."""
        assert self._keep is not None, "the node runs"
        await self._keep({"webhook": None, "desktop": None})

    async def _collect(self) -> None:
        async with aclosing(self._changes()) as changes:
            async for one in changes:
                brief = f"{one.who} on {one.place}: {one.what}"
                sentence = one.sentence or brief
                if self._config.details:
                    sentence = one.detailed or sentence
                if one.reason:
                    sentence += f" ({one.reason})"
                if self._config.is_brief:
                    sentence = brief
                parts = one.parts if self._config.details else ()
                path = f"/approvals/{one.node}/{one.id}"
                is_private = one.is_private and self._config.details
                event = NotifyEvent("approval", one.id, one.who, sentence, path, parts, is_private)
                self._take(event, is_open=one.is_open, is_held=one.is_held)

    async def _watch_tasks(self, tasks: TaskEventPoller) -> NoReturn:
        while True:
            with contained("notify.failed"):
                long_s = self._config.long_task_secs
                details = self._config.details
                for event, is_open in tasks.poll(long_s=long_s, details=details):
                    if event.kind in self._config.events:
                        self._take(event, is_open=is_open)
            for key in [key for key in self._events if key[0] == "end"][:-ENDS_MAX]:
                del self._events[key]
            await wait_tick(POLL_S)

    def _take(self, event: NotifyEvent, *, is_open: bool, is_held: bool = False) -> None:
        key = event.kind, f"{event.path} {event.id}"
        if not is_open:
            self._events.pop(key, None)
            self._notified.discard(key)
        elif is_held:
            self._events.pop(key, None)
        elif key not in self._notified:
            self._events[key] = event
            self._is_new.notify()

    async def _send_notifications(self) -> NoReturn:
        backoff = Backoff(PAUSE_S, PAUSE_MAX_S, jitter=0)
        failures = 0
        while True:
            await self._is_new.wait()
            await trio.sleep(GATHER_S)
            self._is_new.clear()
            if not self._events:  # all are answered already
                continue
            named = dict(self._events)
            is_sent = False
            pause_s = backoff.pause_s(failures + 1)
            with contained("notify.failed", again_s=pause_s):
                await self._send(self._message(list(named.values())))
                is_sent = True
            if not is_sent:
                self._is_new.notify()
                await trio.sleep(pause_s)
                failures += 1
                continue
            for key, event in named.items():
                if self._events.get(key) == event:  # else it was answered meanwhile
                    del self._events[key]
                    if event.kind == "approval":  # each of its changes is reported again
                        self._notified.add(key)
            failures = 0
            await trio.sleep(PAUSE_S)

    def _message(self, events: list[NotifyEvent]) -> Notice:
        if self._config.is_brief:
            return notice_of(events, node="", dashboard="", cleaned=self._cleaned)
        node = _name_of(self._config)
        return notice_of(events, node=node, dashboard=self._dashboard(), cleaned=self._cleaned)

    def _ways(self, config: NotifyConfig) -> dict[str, Callable[[Notice], Awaitable[None]]]:
        """Return the functions that deliver a message, by their place."""
        ways: dict[str, Callable[[Notice], Awaitable[None]]] = {}
        if config.desktop:
            ways["this desktop"] = _show_on_desktop
        if config.webhook is not None:
            ways[config.webhook.origin] = partial(self._post, config, config.webhook)
        return ways

    async def _send(self, message: Notice) -> None:
        """Send `message` in all configured ways. One that arrives is enough."""
        ways = self._ways(self._config).values()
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

    async def _post(self, config: NotifyConfig, url: Url, message: Notice) -> None:
        # The path and the query of such an address are often its secret.
        place = f"{url.host}:{url.port}"
        headers = {
            one.header: one.value for one in self._secrets.injections(SECRETS_USER, url, "POST")
        }
        if config.format == "json":
            headers["Content-Type"] = "application/json"
            content = {"title": message.title, "text": message.text, "ids": message.ids}
            more = {"node": _name_of(config), "url": message.link, "task_ids": message.task_ids}
            body = json.dumps(content if config.is_brief else content | more)
        else:
            headers["Content-Type"] = "text/plain; charset=utf-8"
            # A header with a space at its start or end would be refused.
            headers["Title"] = message.title.strip().encode("ascii", "replace").decode()
            if message.link:
                headers["Click"] = message.link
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
        if status in {401, 403}:
            hint = f"akshi-node secrets set notify --endpoint {url.origin} --agent {SECRETS_USER}"
            raise Unreachable(f"{place} answered {status}: it wants a token", hint=hint)
        if not 200 <= status < 300:
            raise Unreachable(f"{place} answered {status}")


def build(node: NodeContext) -> NotifyService:
    """Construct the service of a running node."""

    def has_private_data(task_id: bytes) -> bool:
        assert node.ports.labels is not None, "a running node has labels"
        stored = node.ports.labels.of_task(task_id)
        return stored is not None and bool(stored.label.private)

    tasks = TaskEventPoller(
        node.mesh.tasks.views,
        me=node.me,
        devices=lambda: node.trust.store.own_devices(),  # noqa: PLW0108 - the store is replaced
        name_of=node.name_of,
        has_private_data=has_private_data,
    )
    reload = partial(node.call, node_operations.reload)
    service = NotifyService(
        node.config.section(NotifyConfig),
        node.hooks.waiting,
        secrets=node.secrets,
        cleaned=node.cleaned,
        tasks=tasks,
        dashboard=node.hooks.dashboard_url,
        keep=partial(set_in_node, config_file(node.config, node.home), reload, "notify"),
    )
    node.follow(lambda config: service.change(config.section(NotifyConfig)))
    node.runs.append(service.run)
    return service


def _name_of(config: NotifyConfig) -> str:
    return config.name or socket.gethostname().partition(".")[0]


async def _show_on_desktop(message: Notice) -> None:
    """Show the number of questions, with the program of the freedesktop standard.

    It takes its text only as arguments, which all users of the machine can read.
    """
    count = len(message.ids)
    title = "An approval request waits" if count == 1 else f"{count} approval requests wait"
    command = "akshi-node approvals list"
    if not count:
        title = "News of your tasks" if message.task_ids else message.title
        command = "akshi-node task list"
    argv = ["notify-send", "--app-name=Akshi", title, command]
    try:
        with trio.fail_after(ANSWER_S):
            done = await trio.run_process(argv, check=False, capture_stderr=True)
    except trio.TooSlowError:
        raise Unreachable(f"notify-send did not answer in {ANSWER_S:g} s") from None
    except OSError as failure:
        raise Unreachable("no program notify-send: apt install libnotify-bin") from failure
    if done.returncode:
        stderr = done.stderr.decode(errors="replace").strip()[:200]
        raise Unreachable(f"notify-send: {stderr}")
