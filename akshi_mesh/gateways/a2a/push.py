"""Send A2A push notifications to clients' webhooks.

The node POSTs {"statusUpdate": …} while a task runs and {"task": …} when it finishes. A2A 0.3
clients always get the task.

To prevent server-side request forgery, a webhook must have a public address or be listed in
`[clients] push`. Failed deliveries are retried with backoff for a day, even across restarts. A
client can read its webhook config for as long as the task is stored.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol

import structlog
import trio

from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.features.client.push import Push, PushStore
from akshi_mesh.features.task import operations
from akshi_mesh.gateways.a2a import errors
from akshi_mesh.gateways.a2a.errors import A2AError
from akshi_mesh.gateways.a2a.events import status_update, task_of
from akshi_mesh.http.client import post
from akshi_mesh.process.containment import contained
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.protocol import V0_3
from sandbox.pacing.rate import LoopShare
from sandbox.rules.endpoint import EndpointRule, Url

AT_ONCE: Final = 8  # concurrent deliveries per client, so that it cannot delay other clients
ANSWER_S: Final = 20.0
ANSWER_BYTES_MAX: Final = 65_536
PAUSES_S: Final = (1.0, 5.0, 30.0, 120.0, 600.0, *(3_600.0 for _ in range(23)))
log = structlog.get_logger()


class PushClients(Protocol):
    """Access to the registered clients and their webhooks."""

    @property
    def pushes(self) -> PushStore: ...

    def named(self, client: str) -> Caller | None: ...


@dataclass(eq=False, repr=False)
class Pusher:
    """Watch tasks and deliver their updates to webhooks."""

    api: Api
    clients: PushClients
    private: Sequence[EndpointRule]  # rules that allow non-public webhook addresses
    encoded: Callable[[object], bytes]  # encodes a value as JSON, with secrets redacted
    nursery: trio.Nursery  # runs the watchers

    def __post_init__(self) -> None:
        self._limits = defaultdict[str, trio.CapacityLimiter](
            partial(trio.CapacityLimiter, AT_ONCE)
        )
        self._shares = defaultdict[str, LoopShare](LoopShare)  # one per client, across its webhooks
        self._followed: dict[tuple[str, str, str], trio.CancelScope] = {}
        self.resume()

    def resume(self) -> None:
        """Start delivering to the stored webhooks of all clients that have a valid token."""
        for name, push in self.clients.pushes.all():
            caller = self.clients.named(name)
            if caller is not None and (name, push.task_id, push.id) not in self._followed:
                self._start(caller, push)

    def add(self, caller: Caller, push: Push) -> None:
        """Register a webhook for `caller` and start delivering to it.

        Raises:
            A2AError: The URL is malformed or not allowed.
            Denied: There are too many webhooks.
        """
        self.check(push)
        self.clients.pushes.keep(caller.name, push)
        self.stop(caller, push)
        self._start(caller, push)

    def of_task(self, caller: Caller, task_id: str) -> list[Push]:
        """Return the webhooks that `caller` registered for a task."""
        return self.clients.pushes.of_task(caller.name, task_id)

    def drop(self, caller: Caller, push: Push) -> None:
        """Stop delivering to a webhook and delete it."""
        self.stop(caller, push)
        self.clients.pushes.drop(caller.name, push.task_id, push.id)

    def stop(self, caller: Caller, push: Push) -> None:
        """Stop delivering to a webhook."""
        scope = self._followed.pop((caller.name, push.task_id, push.id), None)
        if scope is not None:
            scope.cancel()

    def check(self, push: Push) -> tuple[Url, bool]:
        """Return the webhook's parsed URL, and whether it may resolve to a private address.

        Raises:
            A2AError: The URL is malformed or not allowed.
        """
        try:
            url = Url.parse(push.url)
        except MalformedInput as malformed:
            raise A2AError(errors.INVALID_PARAMS, malformed.why, field="url") from malformed
        is_private = any(rule.covers(url, "POST") for rule in self.private)
        if url.scheme != "https" and not is_private:
            raise A2AError(errors.INVALID_PARAMS, "expected https", field="url")
        return url, is_private

    def _start(self, caller: Caller, push: Push) -> None:
        scope = self._followed[caller.name, push.task_id, push.id] = trio.CancelScope()
        self.nursery.start_soon(self._follow, caller, push, scope)

    async def _follow(self, caller: Caller, push: Push, scope: trio.CancelScope) -> None:
        with scope:
            with contained("client.not_told", client=caller.name):
                task = await self.api.call(caller, operations.get, push.task_id)
                steps: Any = await self.api.call(caller, operations.watch, push.task_id)
                async with aclosing(steps):
                    async for step in steps:
                        ended = step.event["task"]
                        event = {"task": task_of(ended)} if ended else None
                        event = event or status_update(step.event, task["context_id"])
                        if push.version == V0_3:
                            event = v0_3.old_notification(event)
                        await self._deliver(caller, push, self.encoded(event))
            # If this write fails, the client is notified again after the next restart.
            with contained("client.not_told", client=caller.name):
                self.clients.pushes.retire(caller.name, push)
            self._followed.pop((caller.name, push.task_id, push.id), None)

    async def _deliver(self, caller: Caller, push: Push, body: bytes) -> None:
        """POST `body`, retrying for up to a day while the client and its webhook still exist."""
        url, is_private = self.check(push)
        media = "application/json" if push.version == V0_3 else "application/a2a+json"
        headers = [("Content-Type", media)]
        if push.token:
            headers.append(("X-A2A-Notification-Token", push.token))
        if push.scheme:
            headers.append(("Authorization", f"{push.scheme} {push.credentials}"))
        why = ""
        for pause_s in PAUSES_S:
            async with self._limits[caller.name]:
                is_client = self.clients.named(caller.name) is not None
                if not is_client or push not in self.of_task(caller, push.task_id):
                    return
                share = self._shares[caller.name]
                why = await _post(url, headers, body, is_private=is_private, share=share)
            if not why:
                return
            await trio.sleep(pause_s)
        log.warning("client.not_told", client=url.host, why=why)


async def _post(
    url: Url, headers: Sequence[tuple[str, str]], body: bytes, *, is_private: bool, share: LoopShare
) -> str:
    """POST one notification. Return the reason for failure, or an empty string on success."""
    try:
        with trio.fail_after(ANSWER_S):
            status, _ = await post(
                url, headers, body, is_private=is_private, bytes_max=ANSWER_BYTES_MAX, share=share
            )
    except trio.TooSlowError:
        return f"no response within {ANSWER_S:g} s"
    except RequestFailed as failure:
        return str(failure)
    return "" if 200 <= status < 300 else f"http {status}"
