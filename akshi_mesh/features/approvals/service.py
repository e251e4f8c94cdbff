"""The approvals service, which presents local and remote requests to the operator as one list.

agents ──▶ LocalApprovals ──▶ OperatorNotifier ──▶ operators' nodes
                ▲
      this node's operator ──▶ RemoteApprovals ◀── requests from other nodes
"""

import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import NoReturn

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.compat.reason_texts import with_reason_fields
from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.context.hooks import ApprovalText, Waiting
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.approvals.attention import Attention
from akshi_mesh.features.approvals.devices import DeviceRules
from akshi_mesh.features.approvals.fact_kinds import private_fact, public_fact
from akshi_mesh.features.approvals.local import ONLY_THE_OWNER, LocalApprovals
from akshi_mesh.features.approvals.long_prompts import PromptFiles, PromptSummary
from akshi_mesh.features.approvals.operations import (
    NOT_PRIVATE,
    PRIVATE,
    AlwaysRule,
    ApprovalAnswered,
    ApprovalChange,
    ApprovalInfo,
    Decision,
    ObjectionInfo,
    SavedRule,
    VoteInfo,
)
from akshi_mesh.features.approvals.operators import Operators
from akshi_mesh.features.approvals.phrases import WITH_PRIVATE_VALUES
from akshi_mesh.features.approvals.reasons import why_of
from akshi_mesh.features.approvals.remote import SCHEMA as SEEN_SCHEMA
from akshi_mesh.features.approvals.remote import (
    ApprovalAnswer,
    OperatorNotifier,
    RemoteApproval,
    RemoteApprovals,
)
from akshi_mesh.features.approvals.rules import (
    LABELS,
    RuleFile,
    choices_of,
    documents_rule,
    explained,
    rule_of,
)
from akshi_mesh.features.approvals.saved_rules import rules_by
from akshi_mesh.features.approvals.store import SCHEMA as TABLE_SCHEMA
from akshi_mesh.features.approvals.store import ApprovalStore, no_approval
from akshi_mesh.features.approvals.wording import (
    describe_briefly,
    describe_request,
    describe_without_agent_text,
)
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import now, settled_ms
from identity.envelope import APPROVAL_LIFE_MS_MAX, Envelope, Kind, seal
from identity.errors import Malformed
from identity.keys import Did, SigningKey
from sandbox.errors import AuditUnavailable, SandboxError
from sandbox.formats.hints import run_on
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal
from sandbox.ports import AuditPort
from sandbox.rules.approvals import DEPLOYMENT, HASH_BYTES, Approval, ApprovalState
from sandbox.rules.objections import Objection
from sandbox.rules.permissions import claimed_hops
from sync.clock import Moment, SteadyClock
from sync.errors import StoreError
from sync.messages import ENVELOPE
from sync.storage.database import Database
from sync.support import Feature

PREFIX_CHARS_MIN = 8  # `apr-` and four digits
CLOSED_MAX = 64  # closed local requests included in a full listing
INFOS_AT_ONCE = 16  # remote requests to convert before yielding to the event loop
LIST = "akshi-node approvals list"
WAITS = "waits for the link"
COUNTED = "counted"
TABLES = (*TABLE_SCHEMA, SEEN_SCHEMA)
POLL_S = 5.0  # how often a watch checks for expired requests


async def _no_rules(_did: str) -> list[SavedRule]:
    return []


@dataclass(eq=False, repr=False)
class ApprovalViews:
    """Lists and answers approval requests on behalf of this node's operator."""

    approvals: LocalApprovals
    remote: RemoteApprovals
    _: KW_ONLY
    me: Did  # the DID of this node
    name_of: Callable[[bytes], str]  # returns the name of the node with a public key
    key_of: Callable[[str], bytes]  # returns the public key of a DID or a name
    client_of: Callable[[bytes], str]  # returns the client that sent a task, or ""
    lacks: Callable[[bytes, Feature], bool] = lambda _peer, _feature: False
    cleaned: Callable[[str], str] = str  # redacts secrets
    schedule_of: Callable[[bytes], str] = lambda _task_id: ""

    def __post_init__(self) -> None:
        self._numbers: dict[tuple[str, str], tuple[object, int]] = {}  # last state and cursor
        self._last = 0
        # Keeps an older snapshot from being numbered after a newer one.
        self._numbering = trio.Lock()

    def find(self, id: str) -> ApprovalInfo:
        """Return the request with this id or id prefix.

        Raises:
            NotFound: No request matches, or several do.
        """
        peer, full_id = self._resolve(id)
        if peer is not None:
            seen = self.remote.find(peer, full_id)
            if seen is None:
                raise no_approval(id)
            return self._seen(seen)
        row = self.approvals.table.get(full_id)
        if row is None:
            raise no_approval(id)
        return self._own(row)

    def answer(
        self,
        ids: Sequence[str],
        hashes: Sequence[bytes],
        *,
        approves: bool,
        note: str,
        is_owner: bool = True,
    ) -> list[ApprovalAnswered]:
        """Approve or deny the approval requests `ids`, and return a result for each.

        If there is only one ID, a failure is raised instead of being reported in the result.
        """
        if any(len(hash) != HASH_BYTES for hash in hashes):
            raise BadRequest(f"each hash must be {HASH_BYTES} bytes long")
        answered: list[ApprovalAnswered] = []
        for id, subject in zip(ids, hashes, strict=True):
            try:
                if not is_owner and self.find(id)["capability"] == DEPLOYMENT:
                    raise Denied(ONLY_THE_OWNER)
                state = self._answer(id, subject, approves=approves, note=note)
            except (SandboxError, StoreError, NotFound, Denied) as refusal:
                if len(ids) == 1:
                    raise
                answered.append({"id": id, "ok": False, "state": "", "why": str(refusal)})
            else:
                answered.append({"id": id, "ok": True, "state": state, "why": ""})
        return answered

    def waiting(self) -> int:
        """Return the number of pending requests that this node has not voted on."""
        me = str(self.me)
        now_ms = self.approvals.now_ms()
        own = self.approvals.table.open()
        rows = [row for row in own if all(vote.operator != me for vote in row.votes)]
        rows += [seen.approval for seen in self.remote.all() if seen.approves is None]
        return sum(row.at(now_ms).state is ApprovalState.PENDING for row in rows)

    async def changes(self, after: int | None) -> tuple[list[ApprovalChange], int]:
        """Return the changes since cursor `after`, and the latest cursor.

        If `after` is None, return the pending requests. Cursors are based on the time in
        milliseconds, so a client can resume watching after the node restarts.
        """
        async with self._numbering:
            infos = await self.infos(closed=True)
        is_first = not self._last
        now_ms = self.approvals.now_ms()
        numbers: dict[tuple[str, str], tuple[object, int]] = {}
        changes: list[tuple[int, ApprovalInfo]] = []
        for info in sorted(infos, key=_closed_first):
            key = (info["node"], info["id"])
            is_pending = info["state"] == "pending"
            shown = (info["state"], info["votes"], info["answer"], info["answer_state"])
            before, number = self._numbers.get(key, (None, 0))
            if shown != before:
                # After a restart, closed requests keep their original time, so they are not
                # reported as new.
                is_old = is_first and not is_pending
                at_ms = min(info["changed_ms"], now_ms) if is_old else now_ms
                number = self._last = max(at_ms, self._last + 1)
            numbers[key] = shown, number
            if is_pending if after is None else number > after:
                changes.append((number, info))
        self._numbers = numbers
        changes.sort(key=lambda change: change[0])
        return [ApprovalChange(str(number), info) for number, info in changes], self._last

    def _answer(self, id: str, subject: bytes, *, approves: bool, note: str) -> str:
        """Vote on a local or remote request, and return its new state."""
        peer, full_id = self._resolve(id)
        if peer is None:
            row = self.approvals.vote(
                full_id, str(self.me), approves=approves, subject=subject, note=note
            )
            return row.state.value
        needed = {NOT_PRIVATE: Feature.PUBLIC_FACTS, PRIVATE: Feature.PRIVATE_FACTS}.get(note)
        if approves and needed and self.lacks(peer, needed):
            raise Denied(f"{self.name_of(peer)} cannot {needed.ability}; upgrade it")
        self.remote.answer(peer, full_id, approves=approves, subject=subject, note=note)
        return "on its way"

    async def read_prompt(self, id: str, offset: int) -> bytes:
        """Return a piece of the prompt that a pending request summarizes.

        Raises:
            NotFound: There is no such request, or this node does not have its prompt.
        """
        peer, full_id = self._resolve(id)
        if peer is not None:
            raise NotFound(
                f"the whole prompt is only on {self.name_of(peer)}",
                hint=f"{run_on(self.name_of(peer))} akshi-node approvals prompt {full_id}",
            )
        if offset < 0:
            raise BadRequest("expected an offset of 0 or more bytes")
        if (prompts := self.approvals.prompts) is not None:
            with suppress(OSError, ValueError, OverflowError):
                return await trio.to_thread.run_sync(prompts.read, full_id, offset)
        raise NotFound(
            f"the whole prompt of {full_id} is not stored; it is only kept while the request is "
            "pending, and never if it contains a secret"
        )

    def _resolve(self, text: str) -> tuple[bytes | None, str]:
        """Resolve an id prefix to (requesting peer, full id). The peer is None for this node.

        Raises:
            NotFound: No request matches, or several do.
        """
        who, _, prefix = text.rpartition("/")
        if not prefix.startswith("apr-") or len(prefix) < PREFIX_CHARS_MIN:
            raise BadRequest(
                f"invalid approval id {text[:80]!r}: expected apr- and at least 4 digits"
            )
        found: list[tuple[bytes | None, str]] = []
        peer = self._peer(who) if who else None
        if not who or peer == self.me.public_key:
            found += [(None, id) for id in self.approvals.table.called(prefix)]
        if not who or peer != self.me.public_key:
            found += [match for match in self.remote.called(prefix) if peer in (None, match[0])]
        if not found:
            raise no_approval(text)
        if len(found) > 1:
            names = ", ".join(
                f"{self.name_of(peer or self.me.public_key)}/{id}" for peer, id in found
            )
            raise NotFound(f"{text[:80]!r} is ambiguous: it may be {names}", hint=LIST)
        return found[0]

    def _peer(self, who: str) -> bytes:
        if who in ("self", str(self.me)):
            return self.me.public_key
        return self.key_of(who)

    async def infos(self, *, closed: bool) -> list[ApprovalInfo]:
        """Return the local and remote requests, in order of expiry."""
        rows = self.approvals.table.open()
        if closed:
            rows += self.approvals.table.closed(limit=CLOSED_MAX)
        infos = list(map(self._own, rows))
        for count, seen in enumerate(self.remote.all(), 1):
            infos.append(self._seen(seen))
            if count % INFOS_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
        return sorted(infos, key=lambda info: (info["expires_ms"], info["id"]))

    def _own(self, row: Approval) -> ApprovalInfo:
        me = str(self.me)
        own_vote = next((vote for vote in row.votes if vote.operator == me), None)
        info = self._info(row, node=self.me.public_key)
        info["client"] = self.client_of(row.task_id)
        if row.is_open and (schedule := self.schedule_of(row.task_id)):
            info["schedule"] = self.cleaned(schedule)
        if own_vote is not None:
            info["answer"] = _word(own_vote.approves)
            info["answer_state"] = COUNTED
        return info

    def _seen(self, seen: RemoteApproval) -> ApprovalInfo:
        info = self._info(seen.approval, node=seen.peer)
        if seen.approves is not None:
            info["answer"] = _word(seen.approves)
            info["answer_state"] = WAITS if seen.waits else COUNTED
        info["answer_state"] = seen.refusal or info["answer_state"]
        return info

    def _info(self, row: Approval, *, node: bytes) -> ApprovalInfo:
        subject = row.subject
        risk = row.risk
        row = with_reason_fields(row.at(self.approvals.now_ms()))
        # Redaction comes first, because a display's escapes can disguise a secret. The gate keeps
        # secrets out of a request, unless it is older than the secret or comes from another node.
        request = self.cleaned(row.shown.decode(errors="replace"))
        summary = PromptSummary.of(request)
        return {
            "id": row.id,
            "node": str(Did(node)),
            "name": self.name_of(node),
            "state": row.state.value,
            "why": why_of(row),
            "objection": _objection_info(row.objection) if row.objection else None,
            "always": row.always,
            "is_public": row.is_public,
            "hash": subject.hash.hex(),
            "summary": self.cleaned(row.summary),
            "target": self.cleaned(row.target),
            "tier": risk.tier.value,
            "score": risk.score,
            "fields": [f"{part.field}: {part}" for part in risk.fields],
            "agent": subject.agent,
            "agent_did": subject.agent_did,
            "module_cid": subject.module_cid,
            "capability": DEPLOYMENT if subject.is_deployment else subject.capability.value,
            "function": subject.function,
            "request": request,
            "request_bytes": row.request_bytes,
            "request_sha256": subject.request_hash.hex(),
            "is_cut": row.is_cut,
            "omitted_bytes": summary.omitted_bytes if summary else 0,
            "body_sha256": subject.body_hash.hex(),
            "secrets": list(subject.secret_names),
            "originator": subject.originator,
            "names": self._names(
                subject.originator, row.target.partition("/")[0], *subject.chain[:1]
            ),
            "client": "",
            "chain": list(subject.chain),
            "claimed_hops": claimed_hops((*subject.chain, str(Did(node))), str(self.me)),
            "policy_hash": subject.policy_hash.hex(),
            "price": subject.price,
            "payee": subject.payee,
            "task_id": row.task_id.hex(),
            "number": row.number,
            "quorum": row.quorum,
            "votes": [self._vote(row, number) for number in range(len(row.votes))],
            "answer": None,
            "answer_state": "",
            "asked_ms": row.asked_ms,
            "expires_ms": row.expires_ms,
            "changed_ms": row.changed_ms,
        }

    def _names(self, *texts: str) -> dict[str, str]:
        """Map each of `texts` that is a known node, or an agent on one, to its local name."""
        found = {}
        for text in texts:
            with suppress(Malformed):
                if text.startswith("did:"):
                    did, slash, agent = text.partition("/")
                    found[text] = self.name_of(Did.parse(did).public_key) + slash + agent
        return {did: name for did, name in found.items() if name != did}

    def _vote(self, row: Approval, number: int) -> VoteInfo:
        vote = row.votes[number]
        return {
            "operator": vote.operator,
            "name": self.name_of(Did.parse(vote.operator).public_key),
            "decision": _word(vote.approves),
            "note": vote.note,
            "at_ms": vote.at_ms,
        }


def _objection_info(objection: Objection) -> ObjectionInfo:
    return {
        "outside": list(objection.outside),
        "private": list(objection.private),
        "is_steered": objection.is_steered,
        "place": objection.place,
        "values": list(objection.values),
        "is_reading": objection.is_reading,
        "has_link": objection.has_link,
        "stores": list(objection.stores),
    }


def _word(approves: bool) -> Decision:
    return "approve" if approves else "deny"


def _closed_first(info: ApprovalInfo) -> tuple[bool, int]:
    is_pending = info["state"] == "pending"
    return is_pending, info["expires_ms" if is_pending else "changed_ms"]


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
    prompts: PromptFiles | None = None
    wake: Callable[[bytes], None] = lambda _: None  # wakes the call with this nonce
    lacks_long_tasks: Callable[[bytes], bool] = lambda _: False  # these four test a peer's features
    takes_offers: Callable[[bytes], bool] = lambda _: False
    reads_reasons: Callable[[bytes], bool] = lambda _: False
    takes_choices: Callable[[bytes], bool] = lambda _: False
    documents_rule: Callable[[ApprovalInfo], str] = lambda _: ""
    reload: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint  # activates a new rule
    rules_by: Callable[[str], Awaitable[list[SavedRule]]] = _no_rules

    def __post_init__(self) -> None:
        self.database.create(TABLES)
        self._told = set(self.operators.all())
        self._me = str(self.key.did)
        stored_ms = max(self.stored_ms, ApprovalStore(self.database).high_ms())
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
            seal=self._sealed,
            send=lambda peer, envelope: self.send(peer, ENVELOPE, envelope),
            is_trusted=self.is_trusted,
            is_own=lambda id: bool(self.local.table.called(id)),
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
        self._changed = Signal()
        self.local.listen(lambda _: self._has_changed())
        self.remote.listen(self._has_changed)
        self.attention = Attention(
            self.local, self.remote, tell=self._tell_shown, changed=self._has_changed
        )
        self._connect_operators()

    def _tell_shown(self, seen: RemoteApproval) -> None:
        if self.takes_choices(seen.peer):
            self.remote.notify_viewed(seen)

    def _connect_operators(self) -> None:
        self._devices: DeviceRules = DeviceRules(
            self.local,
            may_write=lambda peer: self.operators.is_own_device(peer) and self.takes_offers(peer),
            may_choose=self.takes_choices,
            rule_for=lambda id: self.rule_for(f"self/{id}"),
            choices_for=lambda id: self.choices_for(f"self/{id}"),
            allow=self._allow_for_device,
            offered=lambda: self._notifier.send_queued_requests(),  # noqa: PLW0108 - late binding
            refuse=lambda peer, id, why: self._notifier.refuse(peer, id, why),  # noqa: PLW0108
        )
        self._notifier: OperatorNotifier = OperatorNotifier(
            self.local,
            self._post,
            operators=self.operators.all,
            lacks_long_tasks=self.lacks_long_tasks,
            reads_reasons=self.reads_reasons,
            offer=self._devices.offer,
            take_always=self._devices.take,
            hold=self.attention.hold,
        )

    def change(self, config: ApprovalConfig) -> None:
        """Apply a new operator configuration."""
        self.operators.config = config
        self.notify_new_operators()

    def notify_new_operators(self) -> None:
        """Send the open approval requests to the nodes that became voters since the last call."""
        before = self._told
        self._told = set(self.operators.all())
        for operator in self._told - before:
            self._notifier.operator_added(operator)

    def may_vote(self, operator: str) -> bool:
        """Return whether the node with the DID `operator` may vote on approval requests.

        This node, its owner's other devices and the configured operators may vote.
        """
        return operator == self._me or any(
            operator == str(Did(key)) for key in self.operators.all()
        )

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

    async def rule_for(self, id: str) -> AlwaysRule:
        """Return the default "always allow" rule for the approval request `id`.

        Raises:
            Denied: The requesting node offers no rule, or the rule must be written by hand.
        """
        info = self.views.find(id)
        if info["node"] == self._me:
            if line := self.documents_rule(info):
                return await trio.to_thread.run_sync(self.rules.of_line, info, line)
            return await trio.to_thread.run_sync(self.rules.default, info)
        seen = self._offering(info)
        if not seen.offer:
            why = "could not create a rule limited to this request's destination"
            raise Denied(why, hint=f"akshi-node approvals always {info['id']} --choice tool")
        # If a value contains "; ", the offer cannot be split back into rules, so show it unchanged.
        lines = seen.offer.split("; ")
        return _offered(info, lines if all(map(_is_tool_line, lines)) else [seen.offer])

    async def choices_for(self, id: str) -> list[AlwaysRule]:
        """Return an approval request's "always allow" options, narrowest first. Raises Denied."""
        info = self.views.find(id)
        if info["node"] == self._me:
            if line := self.documents_rule(info):
                return [await trio.to_thread.run_sync(self.rules.of_line, info, line)]
            return await trio.to_thread.run_sync(self.rules.choices, info)
        found = [_offered(info, lines.split("\n")) for lines in self._offering(info).choices]
        return found or [await self.rule_for(id)]

    def _offering(self, info: ApprovalInfo) -> RemoteApproval:
        """Return a peer's approval request if the peer offered an "always allow" rule for it.

        Otherwise raise Denied with the reason.
        """
        peer = Did.parse(info["node"]).public_key
        if info["state"] != "pending":
            raise Denied(f"this request is no longer pending: {info['state']}", hint=LIST)
        if (seen := self.remote.find(peer, info["id"])) and (seen.offer or seen.choices):
            return seen
        (choices_of if self.takes_choices(peer) else rule_of)(info)  # raises if no rule is possible
        if info["quorum"] > 1:
            raise Denied(
                f"the request needs {info['quorum']} votes, so only {info['name']} can write a "
                "rule that always allows it"
            )
        raise Denied(
            f"{info['name']} did not offer this node a rule: only its owner and own devices "
            "can answer with 'always'",
            hint=f"{run_on(info['name'])} akshi-node approvals always {info['id']}",
        )

    async def _allow_for_device(
        self, peer: bytes, answer: ApprovalAnswer, rule: AlwaysRule
    ) -> None:
        id = f"self/{answer.approval}"
        by = str(Did(peer))
        await self.always(id, answer.subject, after=rule.after, note=answer.note, by=by)
        with contained("approval.rule_not_in_force", hint="akshi-node reload"):
            await self.reload()

    async def always(
        self, id: str, subject: bytes, *, after: str, note: str, by: str = ""
    ) -> AlwaysRule:
        """Save an "always allow" rule, then approve the request `id`.

        `subject` is the request's hash, and `after` is the rule's configuration line, both as shown
        to the user. `by` is the voting device, by default this node. If the request came from a
        peer, that peer is asked to do both steps.
        """
        rule = next(
            (choice for choice in await self.choices_for(id) if choice.after == after), None
        )
        rule = rule or await self.rule_for(id)
        info = self.views.find(id)
        if info["hash"] != subject.hex() or info["state"] != "pending":
            raise Denied("this request has changed, or is no longer pending", hint=LIST)
        if info["node"] != self._me:
            if after != rule.after:
                raise Denied(f"{info['name']} now offers a different rule; review it again")
            peer = Did.parse(info["node"]).public_key
            self.remote.answer(
                peer, info["id"], approves=True, subject=subject, note=note, always=rule.scope
            )
            return rule
        write = partial(self.rules.write, shown=after)
        change = (LABELS, "\n".join(rule.lines)) if rule.lines else rule_of(info)
        await trio.to_thread.run_sync(write, info["agent"], *change)
        self.local.vote(
            info["id"], by or self._me, approves=True, subject=subject, note=note, scope=rule.scope
        )
        return rule

    async def watch(self, after: int | None) -> AsyncGenerator[ApprovalChange]:
        """Yield changes to approval requests since the cursor `after`, then follow new ones.

        If `after` is None, start with the pending requests.
        """
        share = LoopShare()  # peers can have hundreds of large requests stored here
        while True:
            changed = self._changed.watch()
            with share.charged():
                changes, after = await self.views.changes(after)
            for change in changes:
                yield change
            await share.settle()
            with trio.move_on_after(POLL_S):
                await changed.wait()

    async def waiting(self) -> AsyncGenerator[Waiting]:
        """Yield a notification for each pending approval request that this node has not voted on.

        The notification is yielded again, with `is_open` false, once the request is answered or
        closed. It is also yielded again when `is_held` changes, which delays the notification while
        a user can see the request in a chat.
        """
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
            for key, info in now.items():
                is_held = self.attention.is_held(info["id"])
                before = reported.get(key)
                if before is None or before.is_held != is_held:
                    reported[key] = replace(before or for_notifications(info), is_held=is_held)
                    yield reported[key]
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

    def _has_changed(self) -> None:
        self._changed.notify()

    def _is_owner(self, operator: str) -> bool:
        return operator == self._me or self.operators.votes_as_owner(Did.parse(operator).public_key)

    def _post(self, peer: bytes, kind: Kind, body: bytes, *, expires_ms: int) -> bool:
        data = self._signed(peer, kind, body, expires_ms=expires_ms)
        return self.send(peer, ENVELOPE, data)

    def _sealed(self, peer: bytes, answer: ApprovalAnswer, *, expires_ms: int) -> bytes:
        return self._signed(peer, Kind.APPROVAL, answer.encode(), expires_ms=expires_ms)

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


def _offered(info: ApprovalInfo, lines: Sequence[str]) -> AlwaysRule:
    """Describe the "always allow" rules `lines` that a peer offered for its approval request."""
    file = f"runtime.toml on {info['name']}"
    scope = "; ".join(lines)
    rule = AlwaysRule(file, info["agent"], "", f"allow {scope}", "", scope)
    return explained(rule, lines, info) if info.get("objection") else rule


def _is_tool_line(line: str) -> bool:
    return line.startswith("call-tool ")


def for_notifications(asked: ApprovalInfo) -> Waiting:
    """Describe an approval request for use in a notification.

    A notification leaves the node before anything is approved. So if the request may have private
    data, the summary omits all text that the agent chose.
    """
    words = describe_briefly(asked)
    is_public = asked.get("is_public") and asked["function"] not in WITH_PRIVATE_VALUES
    is_private = not is_public and asked["capability"] != DEPLOYMENT
    told = describe_without_agent_text(asked) if is_private or asked.get("objection") else words
    return Waiting(
        asked["id"],
        asked["agent"],
        asked["name"],
        asked["summary"] if told is words else asked["function"] or asked["capability"],
        asked["state"] == "pending" and asked["answer"] is None,
        sentence=told.sentence,
        reason=told.reason,
        detailed=words.sentence,
        parts=words.parts,
        is_private=is_private,
        node="self" if asked["name"] == "self" else asked["node"],
    )


def _in_full(info: ApprovalInfo) -> ApprovalText:
    words = describe_request(info)
    why = words.warning or words.reason
    outline = for_notifications(info).sentence
    return ApprovalText(words.heading, words.parts, why, words.sources, outline)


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
        lacks_long_tasks=lambda peer: node.mesh.support.lacks(peer, Feature.LONG_TASKS),
        takes_offers=lambda peer: node.mesh.support.supports(peer, Feature.ALWAYS),
        reads_reasons=lambda peer: node.mesh.support.supports(peer, Feature.REASONS),
        takes_choices=lambda peer: node.mesh.support.supports(peer, Feature.CHOICES),
        reload=partial(node.call, node_operations.reload),
        rules=RuleFile(config_file(node.config, node.home)),
        rules_by=partial(rules_by, node),
        documents_rule=partial(documents_rule, node),
    )

    async def erase(peer: bytes, task_id: bytes) -> None:
        with node.database.transaction():
            service.local.table.erase(task_id, now_ms=now().wall_ms)
            service.remote.erase(peer, task_id)

    node.task_erased.append(erase)
    service.views.cleaned = node.cleaned
    service.views.schedule_of = node.hooks.describe_scheduled_run
    service.views.lacks = node.mesh.support.lacks
    node.hooks.public_fact.fill(partial(public_fact, service.local.table))
    node.hooks.private_fact.fill(partial(private_fact, service.local.table))
    node.hooks.waiting.fill(service.waiting)
    node.hooks.describe_approval.fill(lambda id: _in_full(service.views.find(id)))
    node.hooks.is_operator.fill(service.may_vote)
    node.hooks.has_open_request_from.fill(service.remote.has_open_request_from)
    node.router.handle(Kind.APPROVAL_REQUEST, Kind.APPROVAL, by=service.take)
    node.observers.append(service)
    node.runs.append(service.run)
    node.warnings.append(service.operators.warnings)
    node.trust.listen(lambda *_: service.notify_new_operators())
    node.follow(lambda config: service.change(config.approval))
    return service
