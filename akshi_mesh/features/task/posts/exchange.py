"""Copy posts and their read marks between the owner's devices.

Each peer has one update in flight, which is resent with backoff and on every new link until the
peer acknowledges it. Both sides wait for fsync before they send. Applying an update is idempotent.
"""

import math
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, ClassVar, Final, NoReturn, cast, get_args

import structlog
import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import Reason, StoredPost
from akshi_mesh.features.task.posts.reach import OwnerReach
from akshi_mesh.features.task.posts.store import TEXT_BYTES_MAX, Arrival, PostStore, Update
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from identity.cbor import OPTIONAL, Length, Record
from identity.envelope import ID_BYTES
from identity.keys import Did
from sandbox.pacing.backoff import Backoff
from sync.tasks.conversations import sent_conversation
from sync.tasks.device_context import DeviceContext
from sync.tasks.messages import AGENT, NAME_CHARACTERS_MAX

POSTS: Final = 0x3F  # the message type
PAUSE_S: Final = 0.02  # between rounds, so that a peer cannot keep the node busy
RETRY: Final = Backoff(1.0, 600.0)
log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class PostContent(Record):
    """A post. `context_id` is the receiver's name for the conversation."""

    agent: Annotated[str, 1, Length(1, NAME_CHARACTERS_MAX)]
    context_id: Annotated[str, 2, Length(1, NAME_CHARACTERS_MAX)]
    text: Annotated[str, 3, Length(0, TEXT_BYTES_MAX)]
    reason: Annotated[str, 4, Length(1, 32)]
    at_ms: Annotated[int, 5]
    is_private: Annotated[bool, 6]
    is_read: Annotated[bool, 7]
    is_covered: Annotated[bool, 8]
    is_silent: Annotated[bool, 9, OPTIONAL] = False


@dataclass(frozen=True, slots=True)
class PostMessage(Record):
    """An update about a post, or its acknowledgment. Only a new post has `content`."""

    BYTES_MAX: ClassVar = TEXT_BYTES_MAX + 2_048
    FORMAT: ClassVar = "post"

    id: Annotated[bytes, 1, Length(ID_BYTES)]
    update: Annotated[Update, 2]
    is_acknowledgment: Annotated[bool, 3]
    content: Annotated[PostContent | None, 4] = None


@dataclass(eq=False, repr=False)
class PostExchange:
    """Sends and receives updates about posts. Implements `LinkObserver`."""

    store: PostStore
    _: KW_ONLY
    send: Callable[[bytes, bytes], object]  # queues a message for a peer, or starts connecting
    is_own_device: Callable[[bytes], bool]

    def __post_init__(self) -> None:
        self._db = self.store.database
        self._mesh = self.store.mesh
        self._work = self.store.outbox_grown
        self._inbox: dict[tuple[bytes, bool], PostMessage] = {}  # by peer and `is_acknowledgment`
        self._retries: dict[bytes, tuple[int, float]] = {}  # sends so far, and when to resend

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a message from `peer`. Raises Malformed."""
        message = PostMessage.decode(body)
        self._inbox[peer, message.is_acknowledgment] = message
        self._work.notify()

    def link_up(self, peer: bytes) -> None:
        if self._retries.pop(peer, None):
            self._work.notify()

    def link_room(self, _peer: bytes) -> None:
        """Do nothing, because unsent updates are retried on a timer."""

    def link_down(self, _peer: bytes) -> None:
        """Do nothing, because `link_up` resends."""

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Exchange updates until cancelled."""
        task_status.started()
        while True:
            self._work.clear()
            next_s = trio.current_time() + RETRY.pause_s(1)
            with contained("post.delayed"):
                await self._receive()
                next_s = await self._send_due()
            await trio.sleep(PAUSE_S)
            with trio.move_on_at(next_s):
                await self._work.wait()

    # --- receiving --------------------------------------------------------------------------------

    async def _receive(self) -> None:
        for peer, is_acknowledgment in list(self._inbox):
            message = self._inbox.pop((peer, is_acknowledgment))
            if is_acknowledgment:
                self._settle(peer, message.id, message.update)
                continue
            if message.update is Update.READ:
                self._take_read_mark(peer, message.id)
            elif message.content is not None:
                self._take_post(peer, message.id, message.content)
            await self.store.flusher.wait()
            self.send(
                peer, PostMessage(message.id, message.update, is_acknowledgment=True).encode()
            )

    def _take_read_mark(self, peer: bytes, post_id: bytes) -> None:
        post = self.store.get(post_id)
        if post is not None and (peer == post.peer or self.is_own_device(peer)):
            self.store.mark_read([post_id], told_by=peer)

    def _take_post(self, peer: bytes, post_id: bytes, content: PostContent) -> None:
        conversation = sent_conversation(peer, content.agent, content.context_id, None)
        is_own = self.is_own_device(peer)
        # A server may count this node as its owner's device without being one itself. It can then
        # add to a conversation that the owner has with it, but not start one or send notifications.
        is_known = self._mesh.tasks.views.conversations.get(conversation.key) is not None
        if not (is_own or is_known) or not AGENT.fullmatch(content.agent):
            log.info("post.refused", did=str(Did(peer)), why="the sender is not an own device")
            return
        reason = content.reason if content.reason in get_args(Reason) else "result"
        arrival = Arrival(
            id=post_id,
            conversation=conversation,
            text=content.text,
            reason=cast(Reason, reason),
            at_ms=max(0, min(content.at_ms, self.store.wall_ms())),
            is_private=content.is_private,
            is_read=content.is_read,
            is_covered=content.is_covered or not is_own,
            is_silent=content.is_silent,
        )
        self.store.keep(arrival)

    # --- sending ----------------------------------------------------------------------------------

    async def _send_due(self) -> float:
        """Send each peer its oldest update, if that is due. Return when to look again."""
        peers = [peer for (peer,) in self._db.rows("SELECT DISTINCT peer FROM post_outbox")]
        self._retries = {peer: self._retries.get(peer, (0, -math.inf)) for peer in peers}
        for peer, (sends, due_s) in list(self._retries.items()):
            if due_s > trio.current_time():
                continue
            self._retries[peer] = (sends + 1, trio.current_time() + RETRY.pause_s(sends + 1))
            message = self._oldest(peer)
            if message is not None:
                await self.store.flusher.wait()
                self.send(peer, message.encode())
        return min((due_s for _, due_s in self._retries.values()), default=math.inf)

    def _oldest(self, peer: bytes) -> PostMessage | None:
        """Return the oldest update for `peer`. Drop it instead if `peer` may not receive it."""
        ((post_id, kind),) = self._db.rows(
            "SELECT id, kind FROM post_outbox JOIN posts USING (number) WHERE peer = ?"
            " ORDER BY number, kind LIMIT 1",
            (peer,),
        )
        update = Update(kind)
        if update is Update.READ:
            return PostMessage(post_id, update, is_acknowledgment=False)
        post = self.store.get(post_id)
        if post is None or (content := self._content(post, peer)) is None:
            self._settle(peer, post_id, update)
            return None
        return PostMessage(post_id, update, is_acknowledgment=False, content=content)

    def _content(self, post: StoredPost, peer: bytes) -> PostContent | None:
        own = DeviceContext(self._mesh.me, post.context_id)
        context_id = (DeviceContext.parse(post.context_id) or own).at(peer)
        if peer not in self.store.devices_of(post.agent) or len(context_id) > NAME_CHARACTERS_MAX:
            return None
        return PostContent(
            *(post.agent, context_id, post.text, post.reason, post.at_ms),
            is_private=post.is_private,
            is_read=post.is_read,
            is_covered=self.store.is_covered(post.id),
            is_silent=post.is_silent,
        )

    def _settle(self, peer: bytes, post_id: bytes, update: Update) -> None:
        with self._db.transaction():
            self._db.execute(
                "DELETE FROM post_outbox WHERE peer = ? AND kind = ?"
                " AND number = (SELECT number FROM posts WHERE id = ?)",
                (peer, update, post_id),
            )
            if self._db.changes():
                self._retries.pop(peer, None)
                self._work.notify()


def attach(node: NodeContext) -> PostStore:
    """Set up posts on a running node."""
    assert node.ports.labels is not None, "a running node has labels"
    trust = node.trust

    def own_devices() -> list[bytes]:
        return list(filter(trust.is_own_device, trust.store.own_devices()))

    def devices_of(agent: str) -> list[bytes]:
        return [device for device in own_devices() if trust.covers(device, "a2a", agent)]

    store = PostStore(
        *(node.database, node.mesh, node.ports.labels, node.flusher),
        devices_of=devices_of,
        sponsor_of=trust.sponsor_of,
        has_notifications=lambda: node.notify.is_on,
        cleaned=node.cleaned,
        wall_ms=wall_ms,
    )
    exchange = PostExchange(
        store,
        send=lambda peer, body: node.links.send(peer, POSTS, body),
        is_own_device=trust.is_own_device,
    )
    node.router.on_message[POSTS] = exchange.take
    node.observers.append(exchange)
    node.runs.append(exchange.run)
    node.posts = store
    reach = OwnerReach(
        node.mesh,
        node.notify,
        node.hooks.notice_sinks,
        own_devices=own_devices,
        devices_of=devices_of,
    )
    node.owner_reach = reach
    trust.listen(lambda _before, _after: reach.advertise())
    reach.advertise()
    return store
