"""The approvals service, which connects this feature's parts to each other and to the node.

agents ──▶ LocalApprovals ──▶ OperatorNotifier ──▶ operators' nodes
                ▲
      this node's operator ──▶ RemoteApprovals ◀── requests from other nodes
"""

import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import NoReturn

import trio

from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers.owner import ApprovalText, Waiting
from akshi_mesh.features.approvals.always import AlwaysAllow
from akshi_mesh.features.approvals.attention import Attention
from akshi_mesh.features.approvals.changes import ChangeFeed
from akshi_mesh.features.approvals.decision_pace import DecisionPace
from akshi_mesh.features.approvals.devices import DeviceRules
from akshi_mesh.features.approvals.fact_kinds import private_fact, public_fact
from akshi_mesh.features.approvals.local import LocalApprovals
from akshi_mesh.features.approvals.long_prompts import PromptFiles
from akshi_mesh.features.approvals.notifications import for_notifications, full_text
from akshi_mesh.features.approvals.operations import ApprovalChange, ApprovalInfo, SavedRule
from akshi_mesh.features.approvals.operators import Operators
from akshi_mesh.features.approvals.remote import SCHEMA as SEEN_SCHEMA
from akshi_mesh.features.approvals.remote import OperatorNotifier, RemoteApprovals
from akshi_mesh.features.approvals.revoked import is_revoked
from akshi_mesh.features.approvals.rules import RuleFile, documents_rule
from akshi_mesh.features.approvals.saved_rules import remove_rule, rules_by
from akshi_mesh.features.approvals.store import SCHEMA as TABLE_SCHEMA
from akshi_mesh.features.approvals.store import ApprovalStore
from akshi_mesh.features.approvals.views import ApprovalViews
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.machine_clock import now, settled_ms
from identity.envelope import APPROVAL_LIFE_MS_MAX, Envelope, Kind, seal
from identity.keys import Did, SigningKey
from sandbox.errors import AuditUnavailable
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal
from sandbox.ports import AuditPort
from sync.clock import Moment, SteadyClock
from sync.messages import ENVELOPE
from sync.storage.database import Database

TABLES = (*TABLE_SCHEMA, SEEN_SCHEMA)
POLL_S = 5.0  # how often a watch checks for expired requests


@dataclass(eq=False, repr=False)
class ApprovalService:
    """Manages a running node's approval requests, and exchanges requests and votes with peers.

    `local` holds this node's own requests, and `remote` holds the requests from peers.
    """

    database: Database
    audit: AuditPort
    operators: Operators
    _: KW_ONLY
    key: SigningKey
    network: str
    # Whether a public key has a valid trust entry. A grant is not enough to send or answer approval
    # requests, because its holder can delegate it.
    is_trusted: Callable[[bytes], bool]
    send: Callable[[bytes, int, bytes], bool]  # returns False if there is no link, or it is full
    clock: Callable[[], Moment]
    stored_ms: int  # the highest wall clock time stored by earlier runs
    settled_ms: Callable[[], int]  # follows clock jumps with a delay; used for deletion
    nonce: Callable[[], bytes]
    draw: Callable[[int], bytes]
    name_of: Callable[[bytes], str]  # returns the name of the node with a public key
    key_of: Callable[[str], bytes]  # returns the public key of a DID or a name
    client_of: Callable[[bytes], str]  # returns the client that sent a task, or ""
    rules: RuleFile
    rules_by: Callable[[str], Awaitable[list[SavedRule]]]
    prompts: PromptFiles | None = None
    wake: Callable[[bytes], None] = lambda _: None  # wakes the call with this nonce
    documents_rule: Callable[[ApprovalInfo], str] = lambda _: ""
    reload: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint  # activates a new rule

    def __post_init__(self) -> None:
        self.database.create(TABLES)
        self._told = set(self.operators.all())
        self._me = str(self.key.did)
        stored_ms = max(self.stored_ms, ApprovalStore(self.database).latest_change_ms())
        clock = SteadyClock(self.clock, stored_ms=stored_ms)
        self.local = LocalApprovals(
            self.database,
            self.audit,
            me=self._me,
            clock=clock,
            entitled=self.may_vote,
            draw=self.draw,
            wake=self.wake,
            is_owner=self._is_owner,
            prompts=self.prompts,
        )
        self.remote = RemoteApprovals(
            self.database,
            me=self._me,
            seal=self._signed,
            send=self._send_envelope,
            is_trusted=self.is_trusted,
            is_own=lambda id: bool(self.local.table.ids_with_prefix(id)),
            now_ms=clock.ms,
            settled_ms=self.settled_ms,
        )
        self.views = ApprovalViews(
            self.local,
            self.remote,
            me=self.key.did,
            name_of=self.name_of,
            key_of=self.key_of,
            client_of=self.client_of,
        )
        self.changes = ChangeFeed(self.views)
        self.always = AlwaysAllow(self.views, self.rules, documents_rule=self.documents_rule)
        self._changed = Signal()
        self.local.listen(lambda _: self._changed.notify())
        self.remote.listen(self._changed.notify)
        self.attention = Attention(self.local, self.remote, self._changed)
        self._connect_operators()

    def _connect_operators(self) -> None:
        self._devices: DeviceRules = DeviceRules(
            self.local,
            self.always,
            is_own_device=self.operators.is_own_device,
            reload=self.reload,
            offered=lambda: self._notifier.send_queued_requests(),  # late binding
            refuse=lambda peer, id, why: self._notifier.refuse(peer, id, why),
        )
        self._notifier: OperatorNotifier = OperatorNotifier(
            self.local,
            seal=self._signed,
            send=self._send_envelope,
            operators=self.operators.all,
            offer=self._devices.offer,
            take_always=self._devices.take,
            hold=self.attention.hold,
        )

    def change(self, config: ApprovalConfig) -> None:
        self.operators.config = config
        self.notify_new_operators()

    def notify_new_operators(self) -> None:
        """Send the open approval requests to the nodes that became voters since the last call."""
        before = self._told
        self._told = set(self.operators.all())
        for operator in self._told - before:
            self._notifier.operator_added(operator)

    def describe(self, reference: str) -> ApprovalText:
        return full_text(self.views.find(reference))

    def has_open_request_from(self, peer: bytes) -> bool:
        return self.remote.has_open_request_from(peer)

    def is_awaited_by(self, task_id: bytes) -> bool:
        return task_id in self.local.table.pending_tasks()

    def purge(self, agent: str, task_id: bytes | None, why: str) -> None:
        self.local.purge(agent, task_id, why)

    def forget_calls(self, task_id: bytes, after: int) -> None:
        self.local.table.forget_calls(task_id, after)

    def public_fact(self, task_id: bytes, number: int) -> str | None:
        return public_fact(self.local.table, task_id, number)

    def private_fact(self, task_id: bytes, number: int) -> str | None:
        return private_fact(self.local.table, task_id, number)

    def may_vote(self, operator: str) -> bool:
        """Return whether the node with the DID `operator` may vote on approval requests.

        This node, its owner's other devices and the configured operators may vote.
        """
        return operator == self._me or any(
            operator == str(Did(key)) for key in self.operators.all()
        )

    async def remove_rule(self, agent: str, rule: str) -> None:
        await trio.to_thread.run_sync(remove_rule, self.rules.path, agent, rule)
        await self.reload()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Expire requests and retransmit unconfirmed answers, until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.local.run)
            await nursery.start(self.remote.run)
            await nursery.start(self._devices.run)
            task_status.started()
        raise AssertionError("unreachable: the background tasks run until they are cancelled")

    async def watch(self, after: int | None) -> AsyncGenerator[ApprovalChange]:
        """Yield changes to approval requests since the cursor `after`, then follow new ones.

        If `after` is None, start with the pending requests.
        """
        share = LoopShare()  # peers can have hundreds of large requests stored here
        while True:
            changed = self._changed.watch()
            with share.charged():
                changes, after = await self.changes.since(after)
            for change in changes:
                yield change
            await share.settle()
            with trio.move_on_after(POLL_S):
                await changed.wait()

    async def waiting(self, *, one_by_one: bool = False) -> AsyncGenerator[Waiting]:
        """Yield a notification for each pending approval request that this node has not voted on.

        The notification is yielded again, with `is_open` false, once the request is answered or
        closed. It is also yielded again when `is_held` changes, which delays the notification while
        a user can see the request in a chat, or while `DecisionPace` holds it.
        """
        pace = DecisionPace(one_by_one)
        share = LoopShare()
        reported = dict[tuple[str, str], Waiting]()
        while True:
            changed = self._changed.watch()
            with share.charged():
                infos = await self.views.infos(closed=False)
            now = {
                (info["node"], info["id"]): info
                for info in infos
                if info["state"] == "pending" and info["answer"] is None
            }
            for key in [key for key in reported if key not in now]:
                yield replace(reported.pop(key), is_open=False)
            paced = pace.held(now.values(), trio.current_time())
            for key, info in now.items():
                is_held = key in paced or self.attention.is_held(info["id"])
                before = reported.get(key)
                if before is None or before.is_held != is_held:
                    reported[key] = replace(before or for_notifications(info), is_held=is_held)
                    yield reported[key]
                    await trio.lowlevel.checkpoint()
            await share.settle()
            with trio.move_on_after(POLL_S):
                await changed.wait()

    # --- for the router ----------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        """Send a newly connected peer the approval requests and votes that are waiting for it."""
        self._notifier.link_up(peer)
        self.remote.send_answers(peer)

    def link_down(self, peer: bytes) -> None:
        self._notifier.link_down(peer)

    def link_room(self, peer: bytes) -> None:
        """Resume sending to a peer whose send queue was full."""
        self._notifier.link_room(peer)
        self.remote.send_answers(peer)

    def take(self, peer: bytes, envelope: Envelope) -> str | None:
        """Process an approval request or vote from `peer`. Return why it was rejected, or None.

        Raises:
            Malformed: The message is malformed.
            StoreError: The message could not be stored, so the peer must resend it.
        """
        if envelope.kind is Kind.APPROVAL_REQUEST:
            return self.remote.take(peer, envelope)
        assert envelope.kind is Kind.APPROVAL, "the router only delivers these two kinds"
        try:
            return self._notifier.take(peer, envelope)
        except AuditUnavailable:  # without a confirmation, the peer sends the message again
            return "the approval could not be written to the audit log"

    # --- internals ---

    def _is_owner(self, operator: str) -> bool:
        return operator == self._me or self.operators.votes_as_owner(Did.parse(operator).public_key)

    def _send_envelope(self, peer: bytes, envelope: bytes) -> bool:
        return self.send(peer, ENVELOPE, envelope)

    def _signed(self, peer: bytes, kind: Kind, body: bytes, *, expires_ms: int) -> bytes:
        issued_ms = self.clock().wall_ms
        return seal(
            self.key,
            kind=kind,
            body=body,
            network=self.network,
            nonce=self.nonce(),
            issued_ms=issued_ms,
            # The steady clock may be ahead of a wall clock that was set back.
            expires_ms=min(expires_ms, issued_ms + APPROVAL_LIFE_MS_MAX),
            audience=peer,
        )[1]


def build(node: NodeContext) -> ApprovalService:
    """Build the approvals service and register it with a running node."""
    service = ApprovalService(
        node.database,
        node.audit,
        Operators(node.trust, node.config.approval),
        key=node.key,
        network=node.network,
        is_trusted=node.trust.has_entry,
        send=node.router.send,
        clock=now,
        stored_ms=node.tasks.clock_high_ms(),
        settled_ms=settled_ms,
        nonce=node.nonce,
        draw=secrets.token_bytes,
        name_of=node.name_of,
        key_of=node.trust.find,
        client_of=node.tasks.sent.client_of,
        prompts=PromptFiles(node.home.cache_path / "prompts"),
        wake=node.tasks.parked.wake,
        reload=partial(node.call, node_operations.reload),
        rules=RuleFile(config_file(node.config, node.home)),
        rules_by=partial(rules_by, node),
        documents_rule=partial(documents_rule, node),
    )

    async def erase(peer: bytes, task_id: bytes) -> None:
        with node.database.transaction():
            service.local.table.erase(task_id, now_ms=now().wall_ms)
            service.remote.erase(peer, task_id)

    def may_have_run(task_id: bytes) -> bool:
        """Return whether a restore has paused the task, or one of its parents on this node."""
        if node.tasks.running.may_have_run(task_id):
            return True
        task = node.tasks.sent.get(task_id)
        return bool(task and task.origin_task and may_have_run(task.origin_task))

    node.task_erased.append(erase)
    service.local.may_have_run = may_have_run
    service.local.spec_of = node.agents.get
    service.local.is_revoked = partial(is_revoked, node, service.views)
    service.views.redact = node.cleaned
    service.views.blobs = lambda: node.ports.blobs
    service.views.schedule_of = lambda task_id: node.schedule.describe_run(task_id)
    node.approvals = service
    node.router.handle(Kind.APPROVAL_REQUEST, Kind.APPROVAL, by=service.take)
    node.observers.append(service)
    node.runs.append(service.run)
    node.warnings.append(service.operators.warnings)
    node.trust.listen(lambda *_: service.notify_new_operators())
    node.trust.listen(lambda *_: service.local.recheck_soon())
    node.trust.members.listen(lambda _: service.local.recheck_soon())
    node.follow(lambda config: service.change(config.approval))
    node.follow(lambda _: service.local.withdraw_revoked(), after_agents=True)
    node.agent_added.append(lambda _: service.local.withdraw_revoked())
    return service
