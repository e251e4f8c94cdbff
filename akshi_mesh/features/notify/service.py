"""Send a notification when something needs the user's attention, or a task finishes or fails.

    requests ──▶ `_collect` ──────┬─▶ events ─▶ `_send_notifications` ──▶ webhook, desktop
    tasks ─────▶ `_watch_tasks` ──┤   └─▶ notice sinks, such as messengers
    posts ─────▶ `_watch_posts` ──┘

Each notification covers all events since the previous one, except those that have already been
answered. Failed deliveries are retried with exponential backoff.

    POST webhook     {"title": "clerk asks", "text": "…", "ids": ["apr-…"], …}   format = "json"
    POST webhook     Title: clerk asks; Click: the link; the text is the body    format = "text"
"""

import json
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Final, NoReturn, get_args

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import NoticeSink, OwnerNotice
from akshi_mesh.context.providers.owner import Waiting
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.notify.config import Event, Format, NotifyConfig
from akshi_mesh.features.notify.message import Notice, NotifyEvent, notice_of
from akshi_mesh.features.notify.operations import SentTest
from akshi_mesh.features.notify.posts import READ_WAIT_S, PostAnnouncer
from akshi_mesh.features.notify.tasks import TaskEventPoller, has_private_data
from akshi_mesh.features.notify.unattended import UnattendedPoller
from akshi_mesh.http.client import post
from akshi_mesh.process.children import kill_child
from akshi_mesh.process.config_change import config_file, set_in_node
from akshi_mesh.process.containment import contained
from sandbox.errors import MalformedInput, RequestFailed, SandboxError
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.pacing.ticks import wait_tick
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

SECRETS_USER: Final = "notify"  # for `akshi-node secrets set NAME --agent notify`
GATHER_S: Final = 1.0  # batching delay, since an agent often makes several requests together
PAUSE_S: Final = 10.0  # the minimum interval between notifications
PAUSE_MAX_S: Final = 600.0  # the maximum retry delay
POLL_S: Final = 2.0  # the task polling interval
ANSWER_S: Final = 20.0
ANSWER_BYTES_MAX: Final = 65_536
ENDS_MAX: Final = 100  # finished tasks queued for notification; the oldest are dropped
TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS notified_runs (
    schedule TEXT PRIMARY KEY,
    task BLOB NOT NULL, -- the last run whose notification was delivered
    has_failed INTEGER NOT NULL
) STRICT
""",
)
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class NotifyService:
    """Delivers notifications. Start it with ``await nursery.start(notify.run)``.

    Attributes:
        changes: yields the pending approval requests, then every change to one.
        secrets: adds credentials to requests.
        cleaned: redacts secrets from a string.
        dashboard: returns the base URL for links, or an empty string.
        keep: saves [notify] settings and reloads the node.
        sinks: further destinations for failures and new devices, which deliver on their own.
    """

    config: NotifyConfig
    changes: Callable[[], AsyncGenerator[Waiting]]
    _: KW_ONLY
    secrets: SecretsPort
    cleaned: Callable[[str], str]
    tasks: TaskEventPoller | None = None
    unattended: UnattendedPoller | None = None
    dashboard: Callable[[], str] = str
    keep: Callable[[Mapping[str, object]], Awaitable[None]] | None = None
    announcer: PostAnnouncer | None = None
    sinks: Sequence[NoticeSink] = ()
    on_sinks_changed: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._events: dict[tuple[str, str], NotifyEvent] = {}  # not sent yet, by kind and path
        self._notified: set[tuple[str, str]] = set()  # pending requests that were already sent
        self._is_new = Signal()
        self._is_changed = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send notifications until cancelled. Idle while none are configured."""
        task_status.started()
        while True:
            async with trio.open_nursery() as nursery:
                if self.config.is_on:
                    nursery.start_soon(self._send_notifications)
                    if "approval" in self.config.events:
                        nursery.start_soon(self._collect)
                    if self.announcer is not None:
                        nursery.start_soon(self._watch_posts, self.announcer)
                if self.tasks is not None and (self.config.is_on or self._active_sinks()):
                    nursery.start_soon(self._watch_tasks, self.tasks)
                await self._is_changed.wait()
                nursery.cancel_scope.cancel()
            self._events.clear()
            self._notified.clear()  # notify the new destination of pending requests

    @property
    def is_on(self) -> bool:
        return self.config.is_on

    def change(self, config: NotifyConfig) -> None:
        if config != self.config:
            self.config = config
            self._is_changed.notify()

    def sinks_changed(self) -> None:
        """Start or stop watching tasks, if only the notice sinks need that."""
        if not self.config.is_on:
            self._is_changed.notify()
        self.on_sinks_changed()

    async def set(
        self, webhook: str, *, format: Format, name: str | None, details: bool
    ) -> SentTest:
        """Send a test to `webhook`, and save the settings if it succeeds.

        Raises:
            BadRequest: the URL is malformed.
            Unreachable: the test could not be delivered.
        """
        try:
            url = Url.parse(webhook.strip())
        except MalformedInput as malformed:  # its message would echo the URL, which is secret
            why = "expected an address such as https://ntfy.example.net/TOPIC, without a password"
            raise BadRequest(why) from malformed
        if format == "text" and url.path == "/":
            raise BadRequest(f"add the name of a topic to the address: {url.origin}/TOPIC")
        name = name or self.config.name
        sent = await self.test(NotifyConfig(webhook=url, format=format, name=name))
        assert self.keep is not None, "the node runs"
        values = {"webhook": str(url), "format": format, "name": name, "details": details or None}
        await self.keep({**values, "events": list(get_args(Event))})
        return sent

    async def test(self, config: NotifyConfig | None = None) -> SentTest:
        """Send a test to each destination in `config` or [notify]. Raises Unreachable."""
        config = config or self.config
        link = self.dashboard()
        if not config.is_on:
            raise Denied("no notifications are set up", hint="akshi-node notify set --ntfy URL")
        text = f"{_name_of(config)}: notifications from this node will arrive here\n{link}".strip()
        senders = self._senders(config)
        for send in senders.values():
            await send(Notice("Test", text, (), link=link))
        return SentTest(tuple(senders), has_link=bool(link))

    async def turn_off(self) -> None:
        assert self.keep is not None, "the node runs"
        await self.keep({"webhook": None, "desktop": None})

    def announce_device(self, sentence: str) -> None:
        """Notify the owner that a device joined their device group; it may be an intruder's."""
        self._announce(NotifyEvent("device", sentence, "A device", sentence, "/devices"))

    def announce_problem(self, who: str, sentence: str) -> None:
        """Notify the owner of a problem that another feature cannot solve by itself."""
        self._announce(NotifyEvent("problem", sentence, who, sentence, "/"))

    def _announce(self, event: NotifyEvent) -> None:
        with contained("notify.failed"):
            self._give_to_sinks(event)
        if self.config.is_on:
            self._enqueue(event, is_open=True)

    def _active_sinks(self) -> list[NoticeSink]:
        return [sink for sink in self.sinks if sink.is_on()]

    def _give_to_sinks(self, event: NotifyEvent) -> None:
        for sink in self._active_sinks():
            public = replace(event, sentence=event.public or event.sentence, parts=())
            node = _name_of(self.config)
            notice = notice_of([public], node=node, dashboard="", cleaned=self.cleaned)
            sink.put(OwnerNotice(f"{event.kind} {event.id}", notice.title, notice.text))

    async def _watch_posts(self, announcer: PostAnnouncer) -> NoReturn:
        posts = announcer.posts()
        while True:
            newest = None
            with contained("notify.failed"):
                newest = posts.last_number()
                if not posts.unannounced():
                    await posts.wait_after(newest)
                    continue
            await trio.sleep(READ_WAIT_S)
            with contained("notify.failed"):
                events = [
                    announcer.event_of(post, details=self.config.details)
                    for post in posts.unannounced()
                    if post.number <= (newest or 0)
                ]
                for key in [key for key in self._events if key[0] == "post"]:
                    del self._events[key]  # it may have been read since
                for event in events:
                    self._enqueue(event, is_open=True)

    async def _collect(self) -> None:
        async with aclosing(self.changes()) as changes:
            async for request in changes:
                sentence = request.sentence or f"{request.who} on {request.place}: {request.what}"
                if self.config.details:
                    sentence = request.detailed or sentence
                if request.reason:
                    sentence += f" ({request.reason})"
                parts = request.parts if self.config.details else ()
                path = f"/approvals/{request.node}/{request.id}"
                is_private = request.is_private and self.config.details
                event = NotifyEvent(
                    "approval", request.id, request.who, sentence, path, parts, is_private
                )
                self._enqueue(event, is_open=request.is_open, is_held=request.is_held)

    async def _watch_tasks(self, tasks: TaskEventPoller) -> NoReturn:
        if self.unattended is not None:
            with contained("notify.failed"):
                self.unattended.reset()
        while True:
            with contained("notify.failed"):
                self._poll_tasks(tasks)
            for kind in ("end", "failure"):
                for key in [key for key in self._events if key[0] == kind][:-ENDS_MAX]:
                    del self._events[key]
            await wait_tick(POLL_S)

    def _poll_tasks(self, tasks: TaskEventPoller) -> None:
        config = self.config
        unattended = self.unattended
        if unattended is not None:
            self._poll_unattended(unattended)
        if not config.is_on or {"question", "end"}.isdisjoint(config.events):
            return
        for event, is_open in tasks.poll(long_s=config.long_task_secs, details=config.details):
            if event.kind == "end" and unattended and unattended.covers(bytes.fromhex(event.id)):
                continue
            if event.kind in config.events:
                self._enqueue(event, is_open=is_open)

    def _poll_unattended(self, unattended: UnattendedPoller) -> None:
        config = self.config
        events = config.events if config.is_on else ()
        polled = replace(config, events=(*events, "failure")) if self._active_sinks() else config
        for event in unattended.poll(polled):
            self._give_to_sinks(event)
            if config.is_on and ("failure" in events or unattended.has_own_setting(event)):
                self._enqueue(event, is_open=True)
            else:
                unattended.delivered([event])

    def _enqueue(self, event: NotifyEvent, *, is_open: bool, is_held: bool = False) -> None:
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
            if not self._events:  # everything has already been answered
                continue
            batch = dict(self._events)
            is_sent = False
            pause_s = backoff.pause_s(failures + 1)
            with contained("notify.failed", again_s=pause_s):
                await self._send(self._message(list(batch.values())))
                is_sent = True
            if not is_sent:
                self._is_new.notify()
                await trio.sleep(pause_s)
                failures += 1
                continue
            for key, event in batch.items():
                if self._events.get(key) == event:  # otherwise it changed while we were sending
                    del self._events[key]
                    if event.kind == "approval":  # later updates to it must not notify again
                        self._notified.add(key)
            with contained("notify.failed"):
                self._record_delivery(list(batch.values()))
            failures = 0
            await trio.sleep(PAUSE_S)

    def _record_delivery(self, events: Sequence[NotifyEvent]) -> None:
        if self.unattended is not None:
            self.unattended.delivered(events)
        if self.announcer is not None:
            post_ids = [bytes.fromhex(event.id) for event in events if event.kind == "post"]
            self.announcer.posts().mark_announced(post_ids)

    def _message(self, events: list[NotifyEvent]) -> Notice:
        node = _name_of(self.config)
        return notice_of(events, node=node, dashboard=self.dashboard(), cleaned=self.cleaned)

    def _senders(self, config: NotifyConfig) -> dict[str, Callable[[Notice], Awaitable[None]]]:
        """Return a delivery function for each configured destination, by display name."""
        senders: dict[str, Callable[[Notice], Awaitable[None]]] = {}
        if config.desktop:
            senders["this desktop"] = _show_on_desktop
        if config.webhook is not None:
            senders[config.webhook.origin] = partial(self._post, config, config.webhook)
        return senders

    async def _send(self, message: Notice) -> None:
        """Send `message` to every destination. Raises Unreachable only if all of them fail."""
        senders = self._senders(self.config).values()
        failures: list[str] = []
        for send in senders:
            try:
                await send(message)
            except (Unreachable, SandboxError) as failure:  # includes a revoked secret
                failures.append(str(failure))
        if len(failures) == len(senders):
            raise Unreachable("; ".join(failures))
        for why in failures:
            log.warning("notify.failed", why=why)

    async def _post(self, config: NotifyConfig, url: Url, message: Notice) -> None:
        # Errors only mention the host, because a webhook's path and query are often secret.
        place = f"{url.host}:{url.port}"
        headers = {
            secret.header: secret.value
            for secret in self.secrets.injections(SECRETS_USER, url, "POST")
        }
        if config.format == "json":
            headers["Content-Type"] = "application/json"
            content = {"title": message.title, "text": message.text, "ids": message.ids}
            more = {"node": _name_of(config), "url": message.link, "task_ids": message.task_ids}
            body = json.dumps(content | more)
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
            raise Unreachable(f"the webhook at {place} did not respond in {ANSWER_S:g} s") from None
        except RequestFailed as failure:
            raise Unreachable(f"the webhook at {place} cannot be reached") from failure
        if status in {401, 403}:
            hint = f"akshi-node secrets set notify --endpoint {url.origin} --agent {SECRETS_USER}"
            raise Unreachable(
                f"the webhook at {place} returned {status}: it requires a token", hint=hint
            )
        if not 200 <= status < 300:
            raise Unreachable(f"the webhook at {place} returned {status}")


def build(node: NodeContext) -> NotifyService:
    """Create the notification service, and register it with `node`."""
    assert node.ports.labels is not None, "a running node has labels"
    tasks = TaskEventPoller(
        node.mesh.tasks.views,
        me=node.me,
        devices=lambda: node.trust.store.own_devices(),  # the store is replaced
        name_of=node.name_of,
        has_private_data=partial(has_private_data, node.ports.labels),
    )
    reload = partial(node.call, node_operations.reload)
    service = NotifyService(
        node.config.section(NotifyConfig),
        node.approvals.waiting,
        secrets=node.secrets,
        cleaned=node.cleaned,
        tasks=tasks,
        unattended=UnattendedPoller(
            node.database,
            tasks,
            node.schedule.runs,
            lambda task_id: node.task.is_failure_seen(task_id),
        ),
        dashboard=lambda: node.dashboard.url(),
        keep=partial(set_in_node, config_file(node.config, node.home), reload, "notify"),
        announcer=PostAnnouncer(lambda: node.posts, node.me, node.name_of),
        sinks=node.hooks.notice_sinks,
        on_sinks_changed=lambda: node.owner_reach.advertise(),
    )
    node.follow(lambda config: service.change(config.section(NotifyConfig)))
    node.follow(lambda _config: node.owner_reach.advertise())
    node.runs.append(service.run)
    node.notify = service
    return service


def _name_of(config: NotifyConfig) -> str:
    return config.name or socket.gethostname().partition(".")[0]


async def _show_on_desktop(message: Notice) -> None:
    """Show a desktop notification with `notify-send`.

    Details are omitted, because every user on the machine can read a command's arguments.
    """
    count = len(message.ids)
    title = (
        "An approval request is waiting" if count == 1 else f"{count} approval requests are waiting"
    )
    command = "akshi-node approvals list"
    if not count:
        title = "Updates on your tasks" if message.task_ids else message.title
        command = "akshi-node task list" if message.task_ids else "akshi-node status"
        if message.has_posts:
            title = "You have a new message"
            command = "akshi-node task conversations --all"
    argv = ["notify-send", "--app-name=Akshi", title, command]
    try:
        with trio.fail_after(ANSWER_S):
            done = await trio.run_process(
                argv, check=False, capture_stderr=True, deliver_cancel=kill_child
            )
    except trio.TooSlowError:
        raise Unreachable(f"notify-send did not respond in {ANSWER_S:g} s") from None
    except OSError as failure:
        raise Unreachable("notify-send is not installed: apt install libnotify-bin") from failure
    if done.returncode:
        stderr = done.stderr.decode(errors="replace").strip()[:200]
        raise Unreachable(f"notify-send: {stderr}")
