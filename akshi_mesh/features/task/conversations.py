"""List, search, rename and delete the owner's conversations, including those from own devices."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from operator import attrgetter
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.task.config import CONVERSATIONS_KEPT, TasksConfig
from akshi_mesh.features.task.forgetting import ForgetService
from akshi_mesh.features.task.listing import PAGE_MAX
from akshi_mesh.features.task.operations import ConversationInfo, Forgotten, UnreadPost
from akshi_mesh.features.task.posts.store import PostStore
from identity.keys import Did
from sync.errors import StorageUnavailable
from sync.tasks.conversations import (
    MESSAGES_MAX,
    OF_DEVICES,
    TASK_ID,
    Conversation,
    ConversationTable,
    OwnerRetention,
    account_of_client,
    account_of_peer,
    sent_conversation,
)
from sync.tasks.delegated import is_delegated_name
from sync.tasks.device_context import DeviceContext
from sync.tasks.lists import MS_MAX
from sync.tasks.messages import NAME_CHARACTERS_MAX
from sync.tasks.pools import key_of, node_of, tag_of

TITLE_CHARS_MAX: Final = 120
ANSWER_S: Final = 3.0  # how long a command waits for the other node to delete its copy
UNREAD_WAIT_S_MAX: Final = 20.0  # the API cancels a request after 30 s
AUDIT_KEEPS: Final = (
    "the audit log keeps who sent each task and when, each address, path and tool that the "
    "agent used, the decisions on its requests, and hashes of the messages"
)
SCHEDULES_STAY: Final = (
    "any reminders and schedules for this conversation remain, and would start it again; "
    "to see them, on the agent's node, run: akshi-node schedule list"
)


def cursor_of(conversation: Conversation) -> str:
    return f"{conversation.updated_ms}.{conversation.key.hex()}"


def page_start(cursor: str, before_ms: int | None) -> tuple[int, bytes]:
    """Return the position below which a list of conversations continues. Raises BadRequest."""
    latest = (MS_MAX if before_ms is None else before_ms, b"")
    if found := re.fullmatch(r"([0-9]{1,18})\.((?:[0-9a-f]{2})+)", cursor):
        return min(latest, (int(found[1]), bytes.fromhex(found[2])))
    if cursor:
        raise BadRequest("invalid page cursor; pass the cursor that the previous page returned")
    return latest


def info_of(conversation: Conversation, table: ConversationTable) -> ConversationInfo:
    info: ConversationInfo = {
        "context_id": conversation.context_id,
        "target": f"{node_of(conversation.peer)}/{conversation.agent}",
        "title": conversation.title,
        "updated_ms": conversation.updated_ms,
    }
    if conversation.account == OF_DEVICES and (
        context := DeviceContext.parse(conversation.context_id)
    ):
        info["device"] = str(Did(context.device))
        info["name"] = context.name
    is_owners = conversation.account in (OF_DEVICES, account_of_client(None))
    if is_owners and is_delegated_name(info.get("name", conversation.context_id)):
        info["is_delegated"] = True
    expires_ms = table.expires_ms(conversation)
    if conversation.updated_ms and expires_ms is not None:
        info["expires_ms"] = expires_ms
    return info


@dataclass(eq=False, repr=False)
class OwnConversations:
    """Implements the operations on conversations that the owner started."""

    forgetting: ForgetService
    posts: PostStore
    _: KW_ONLY
    find: Callable[[str], str | None]  # resolves `bob/reader` to `did:key:…/reader`
    name_of: Callable[[bytes], str]

    def __post_init__(self) -> None:
        self._table = self.forgetting.eraser.store.conversations
        self._me = self.forgetting.eraser.me
        self._devices = self.forgetting.mesh.tasks.receiver.devices
        self._copied: set[bytes] = set()  # devices that `copy_earlier` has handled since startup

    def set_retention(self, config: TasksConfig) -> None:
        self._table.owner_retention = OwnerRetention(
            age_ms=config.keep_conversations.age_ms or None,
            size_bytes=config.keep_conversations.size_bytes or CONVERSATIONS_KEPT.size_bytes,
            nodes=lambda: (self._me, *self.forgetting.eraser.devices()),
        )

    def info(self, conversation: Conversation) -> ConversationInfo:
        info = info_of(conversation, self._table)
        if unread := self.posts.count_unread(conversation.key):
            info["unread"] = unread
        return info

    async def unread(
        self, *, after: int, wait_s: float, read_after: int | None = None
    ) -> list[UnreadPost]:
        wait_s = min(max(wait_s, 0), UNREAD_WAIT_S_MAX)
        posts = await self.posts.unread(after=after, wait_s=wait_s, read_after=read_after)
        return [
            UnreadPost(
                number=post.number,
                id=post.id.hex(),
                target=f"{node_of(post.peer)}/{post.agent}",
                context_id=post.context_id,
                text=post.text,
                at_ms=post.at_ms,
                is_read=post.is_read,
                reason=post.reason,
            )
            for post in posts
        ]

    def mark_read(self, target: str, context_id: str, post_id: str | None) -> None:
        if post_id is None:
            self.posts.mark_conversation_read(self._named(target, context_id).key)
        elif TASK_ID.fullmatch(post_id):
            self.posts.mark_read([bytes.fromhex(post_id)])
        else:
            raise BadRequest(f"post id {post_id[:80]!r}: expected 64 hex digits")

    def warnings(self) -> Iterator[str]:
        """Warn in `status` before the size limit starts to delete the owner's conversations."""
        retention = self._table.owner_retention
        if retention and self._table.owner_bytes() > 0.8 * retention.size_bytes:
            yield (
                f"your conversations use over 80% of their {retention.size_bytes / 1e6:,.0f} MB"
                " limit, above which the oldest are deleted; to keep them, set a larger size for"
                " keep_conversations under [tasks] in runtime.toml"
            )

    async def copy_earlier(self) -> None:
        """Add conversations that the owner's other devices had with this node to the owner's list.

        New conversations are listed automatically. This copies the older ones, from before a device
        was registered or from an earlier release. They are taken from the agent's history, which
        omits failed tasks.
        """
        devices = self.forgetting.eraser.devices()
        self._copied.intersection_update(devices)
        with suppress(StorageUnavailable):  # the next listing retries
            for device in set(devices) - self._copied:
                await self._copy_all_of(device)
                self._copied.add(device)

    async def _copy_all_of(self, device: bytes) -> None:
        account = account_of_peer(device)
        before = (MS_MAX, b"")
        while page := self._table.of_account(account, None, before=before, limit=PAGE_MAX):
            before = page[-1].position
            for conversation in page:
                context = DeviceContext(device, conversation.context_id)
                is_deleted = self.forgetting.waits_for(
                    self._devices.copy_of(conversation.agent, context).key
                )
                if not is_deleted and not TASK_ID.fullmatch(conversation.context_id):
                    with self.forgetting.eraser.database.transaction():
                        self._devices.copy_history(conversation.agent, context)
                await trio.lowlevel.checkpoint()

    def page(
        self,
        to: tuple[bytes, str] | None,
        *,
        of_devices: bool,
        before: tuple[int, bytes],
        limit: int,
    ) -> list[Conversation]:
        """Return the owner's newest conversations, optionally only with the agent `to`."""
        found = self._table.of_account(account_of_client(None), to, before=before, limit=limit)
        others: list[Conversation] = []
        while of_devices and len(others) < limit:
            more = self._table.of_account(OF_DEVICES, to, before=before, limit=limit)
            others += filter(self.is_shown, more)
            if len(more) < limit:
                break
            before = more[-1].position
        return sorted(found + others, key=attrgetter("position"), reverse=True)[:limit]

    def is_shown(self, conversation: Conversation) -> bool:
        """Return whether to include `conversation` in the owner's conversation list.

        The only hidden conversations are those that another node had with an agent on this node, if
        that node is no longer one of the owner's devices. Former members of the owner's device
        group still count as the owner's devices here.
        """
        if conversation.account != OF_DEVICES or conversation.peer != self._me:
            return True
        context = DeviceContext.parse(conversation.context_id)
        return context is None or self._devices.share(context.device)

    def context_of(self, device: str, name: str) -> str:
        """Return the context id for the conversation `name` that was started on `device`."""
        former = {known: str(Did(key)) for key, known in self._devices.former().items()}
        did = (self.find(f"{device}/agent") or former.get(device, "")).partition("/")[0]
        if not did.startswith("did:") or not name:
            why = f"no node is named {device[:80]!r}" if name else "a conversation needs a name"
            raise BadRequest(why, hint="akshi-node task conversations --all")
        return DeviceContext(key_of(did), name).at(self._me)

    def of_task(self, task_id: bytes) -> ConversationInfo | None:
        """Return the conversation in which the owner can follow up on a task, or None."""
        if (found := self.forgetting.mesh.tasks.views.continued_by(task_id)) is None:
            return None
        named = sent_conversation(*found, None)
        if not self.is_shown(named):
            return None
        return info_of(self._table.get(named.key) or named, self._table)

    async def search(
        self, text: str, *, limit: int, of_devices: bool = False
    ) -> list[ConversationInfo]:
        words = text.casefold().split()
        found = list[ConversationInfo]()
        before = (MS_MAX, b"")
        limit = max(1, min(limit, PAGE_MAX))
        if of_devices:
            await self.copy_earlier()
        while page := self.page(None, of_devices=of_devices, before=before, limit=PAGE_MAX):
            before = page[-1].position
            for conversation in page:
                content = self._text_of(conversation).casefold()
                if all(word in content for word in words):
                    found.append(self.info(conversation))
                if len(found) == limit:
                    return found
                await trio.lowlevel.checkpoint()
        return found

    def get(self, target: str, context_id: str) -> ConversationInfo:
        found = self._table.get(self._named(target, context_id).key)
        if found is None or not self.is_shown(found):
            raise _unknown(target, context_id)
        return self.info(found)

    def rename(self, target: str, context_id: str, title: str) -> ConversationInfo:
        title = " ".join(title.split())
        if not 0 < len(title) <= TITLE_CHARS_MAX:
            raise BadRequest(
                "could not rename the conversation: a title must have 1 to "
                f"{TITLE_CHARS_MAX} characters"
            )
        with self.forgetting.eraser.database.transaction():
            self._table.rename(self._named(target, context_id).key, title)
        return self.get(target, context_id)

    async def forget(self, target: str, context_id: str) -> Forgotten:
        named = self._named(target, context_id)
        tasks = await self.forgetting.forget(named)
        if tasks is None and not self.forgetting.waits_for(named.key):
            raise _unknown(target, context_id)
        waiting = await self.forgetting.wait(named.key, ANSWER_S)
        reasons = [self.why_kept(peer) for peer in waiting]
        if (context := DeviceContext.parse(context_id)) and context.device != named.peer:
            device = self.name_of(context.device)
            reasons.append(f"{device} keeps its own copy until you delete it there")
        kept = f"{AUDIT_KEEPS}; {SCHEDULES_STAY}"
        return Forgotten(context_id, tasks or 0, not waiting, "; ".join(reasons), kept)

    async def require_usable(self, peer: bytes, agent: str, context_id: str) -> None:
        """Check that the owner can continue a conversation, and copy its history if needed.

        Raises:
            BadRequest: a node has not finished deleting a conversation with this name.
            BadRequest, Denied: another device started the conversation, and it cannot be continued
                from here.
        """
        key = sent_conversation(peer, agent, context_id, None).key
        if self.forgetting.waits_for(key) and (left := await self.forgetting.wait(key, ANSWER_S)):
            why = (
                f"cannot reuse this name yet: the conversation {context_id[:40]!r} is deleted, "
                f"but {self.why_kept(left[0])}"
            )
            raise BadRequest(why, hint="start a conversation with another name")
        if (context := DeviceContext.parse(context_id)) is not None:
            self._require_shared(peer, context)
            if peer == self._me:
                with self.forgetting.eraser.database.transaction():
                    self._devices.copy_history(agent, context)

    def _require_shared(self, peer: bytes, context: DeviceContext) -> None:
        device = self.name_of(context.device)
        name = context.name[:40]
        if context.device == self._me:
            raise BadRequest(f"that conversation was started on this node; refer to it as {name!r}")
        if tag_of(peer) or len(str(context)) > NAME_CHARACTERS_MAX:
            why = "with a pool" if tag_of(peer) else "with such a long name"
            raise BadRequest(
                f"a conversation {why} can only be continued from {device}, which started it"
            )
        if peer == self._me and not self._devices.share(context.device):
            hint = f"if you own that node: akshi-node trust add {Did(context.device)} --approves"
            raise Denied(
                f"could not open the conversation: {device} is not registered as your own device",
                hint=hint,
            )

    def why_kept(self, peer: bytes) -> str:
        name = self.name_of(peer)
        if peer == self.forgetting.eraser.me:
            return "its last task is being cancelled; the remaining data will be deleted afterward"
        return f"{name} has not responded; it will delete its copy when it reconnects"

    def _named(self, target: str, context_id: str) -> Conversation:
        """Identify a conversation by target and name, even if its node is no longer trusted."""
        if (address := self.find(target)) is None:
            why = f"target {target[:200]!r}: expected NODE/AGENT, with a known node"
            raise BadRequest(why, hint="akshi-node task conversations")
        node, _, agent = address.partition("/")
        return sent_conversation(key_of(node), agent, context_id, None)

    def _text_of(self, conversation: Conversation) -> str:
        kept = self._table.messages(conversation.key, MESSAGES_MAX)
        parts = (part for stored in kept for part in json.loads(stored.message)["parts"])
        texts = (part.get("text") or part.get("filename") or "" for part in parts)
        # A confirmation can quote a fact that no message has, such as the one that was forgotten.
        confirmations = self.forgetting.eraser.store.confirmations
        task_ids = dict.fromkeys(stored.task_id for stored in kept)
        quotes = (step.output for task_id in task_ids for step in confirmations.of(task_id))
        return "\n".join((conversation.title, *texts, *quotes))


def _unknown(target: str, context_id: str) -> NotFound:
    why = f"no conversation {context_id[:40]!r} with {target[:200]}"
    return NotFound(why, hint="akshi-node task conversations")
