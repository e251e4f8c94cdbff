"""Presents this node's approval requests and those from peers to the operator as one list.

An operator refers to a request by its ID, by a prefix of the ID, or as `NODE/ID`. A vote on a local
request is counted here, and a vote on a peer's request is sent to that peer.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from itertools import chain
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.approvals.files import read_piece
from akshi_mesh.features.approvals.local import ONLY_THE_OWNER, LocalApprovals
from akshi_mesh.features.approvals.long_prompts import PromptSummary
from akshi_mesh.features.approvals.operations import (
    CLOSED_MAX,
    DECISIONS,
    ApprovalAnswered,
    ApprovalFile,
    ApprovalInfo,
    Decision,
    ObjectionInfo,
    VoteInfo,
)
from akshi_mesh.features.approvals.reasons import why_of
from akshi_mesh.features.approvals.remote import RemoteApproval, RemoteApprovals
from akshi_mesh.features.approvals.store import LIST_HINT, no_approval
from identity.errors import Malformed
from identity.keys import Did
from sandbox.capabilities.blobs import BlobPort
from sandbox.errors import SandboxError
from sandbox.formats.hints import run_on
from sandbox.formats.sent_files import SentFile, files_in
from sandbox.formats.stored_body import OBJECT_BYTES_MAX
from sandbox.rules.approvals import DEPLOYMENT, HASH_BYTES, Approval, ApprovalState, Subject, Vote
from sandbox.rules.objections import Objection
from sandbox.rules.permissions import claimed_hops
from sync.errors import StoreError

PREFIX_CHARS_MIN: Final = 8  # `apr-` and four digits
MATCHES_MAX: Final = 4  # requests that the error for an ambiguous ID names
INFOS_AT_ONCE: Final = 16  # requests to convert before yielding to the event loop
# The states of this node's vote. They read like prose, but are values in the public API.
VOTE_QUEUED: Final = "on its way"  # in `ApprovalAnswered.state`, for a peer's request
VOTE_UNCONFIRMED: Final = "waits for the link"  # in `ApprovalInfo.answer_state`
VOTE_COUNTED: Final = "counted"  # likewise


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
    redact: Callable[[str], str] = lambda text: text  # removes the node's secrets
    schedule_of: Callable[[bytes], str] = lambda _task_id: ""  # describes a scheduled task
    blobs: Callable[[], BlobPort | None] = lambda: None

    def find(self, id: str) -> ApprovalInfo:
        """Return the request with this id or id prefix.

        Raises:
            BadRequest: The id is malformed.
            NotFound: No request matches, or several do.
        """
        node, full_id = self._resolve(id)
        if node == self.me.public_key:
            if row := self.approvals.table.get(full_id):
                return self._local_info(row)
        elif seen := self.remote.find(node, full_id):
            return self._remote_info(seen)
        raise no_approval(id)

    async def answer(
        self,
        ids: Sequence[str],
        hashes: Sequence[bytes],
        *,
        approves: bool,
        note: str,
        is_owner: bool = True,
    ) -> list[ApprovalAnswered]:
        """Approve or deny the approval requests `ids`, and return a result for each.

        `hashes` has each request's hash, as it was shown to the operator. Only the owner may answer
        a deployment. If there is only one ID, a failure is raised instead of being returned.
        """
        if any(len(subject) != HASH_BYTES for subject in hashes):
            raise BadRequest(f"each hash must be {HASH_BYTES} bytes long")
        answered: list[ApprovalAnswered] = []
        for id, subject in zip(ids, hashes, strict=True):
            if answered:  # each vote waits for the disk
                await trio.lowlevel.checkpoint()
            try:
                if not is_owner and self.find(id)["capability"] == DEPLOYMENT:
                    raise Denied(ONLY_THE_OWNER)
                state = self._answer(id, subject, approves=approves, note=note)
            except (SandboxError, StoreError, BadRequest, Malformed, NotFound, Denied) as refusal:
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

    def _answer(self, id: str, subject: bytes, *, approves: bool, note: str) -> str:
        """Vote on a local or remote request, and return its new state."""
        node, full_id = self._resolve(id)
        if node == self.me.public_key:
            row = self.approvals.vote(
                full_id, str(self.me), approves=approves, subject=subject, note=note
            )
            return row.state.value
        self.remote.answer(node, full_id, approves=approves, subject=subject, note=note)
        return VOTE_QUEUED

    async def read_prompt(self, id: str, offset: int) -> bytes:
        """Return the chunk at `offset` of the prompt that a pending request summarizes.

        Raises:
            BadRequest: The id is malformed, or the offset is negative.
            NotFound: There is no such request, or this node does not have its prompt.
        """
        node, full_id = self._resolve(id)
        if node != self.me.public_key:
            raise NotFound(
                f"the whole prompt is only on {self.name_of(node)}",
                hint=f"{run_on(self.name_of(node))} akshi-node approvals prompt {full_id}",
            )
        if offset < 0:
            raise BadRequest("expected an offset of 0 or more bytes")
        if (prompts := self.approvals.prompts) is not None:
            with suppress(OSError, ValueError, OverflowError):  # no such file or offset
                return await trio.to_thread.run_sync(prompts.read, full_id, offset)
        raise NotFound(
            f"the whole prompt of {full_id} is not stored; it is only kept while the request is "
            "pending, and never if it contains a secret"
        )

    async def read_file(self, id: str, number: int, offset: int) -> bytes:
        """Return the chunk at `offset` of a file that a pending request refers to.

        Raises:
            BadRequest: The id is malformed, or the offset is out of range.
            NotFound: There is no such request, or this node does not have the file.
        """
        node, full_id = self._resolve(id)
        if node != self.me.public_key:
            raise NotFound(
                f"the file is only on {self.name_of(node)}",
                hint=f"{run_on(self.name_of(node))} akshi-node approvals show {full_id}",
            )
        if not 0 <= offset <= OBJECT_BYTES_MAX:
            raise BadRequest(f"expected an offset from 0 to {OBJECT_BYTES_MAX} bytes")
        if (row := self.approvals.table.get(full_id)) is None:
            raise no_approval(id)
        return await read_piece(
            row, number, offset, kept=self.approvals.prompts, blobs=self.blobs()
        )

    def _resolve(self, text: str) -> tuple[bytes, str]:
        """Resolve `PREFIX` or `NODE/PREFIX` to the requesting node's key and the full id.

        Raises:
            BadRequest: The id is malformed.
            NotFound: No request matches, or several do.
        """
        node_name, _, prefix = text.rpartition("/")
        if not prefix.startswith("apr-") or len(prefix) < PREFIX_CHARS_MIN:
            raise BadRequest(
                f"invalid approval id {text[:80]!r}: expected apr- and at least 4 digits"
            )
        me = self.me.public_key
        found = [(me, id) for id in self.approvals.table.ids_with_prefix(prefix)]
        found += self.remote.ids_with_prefix(prefix)
        if node_name:
            wanted = me if node_name in ("self", str(self.me)) else self.key_of(node_name)
            found = [(node, id) for node, id in found if node == wanted]
        if not found:
            raise no_approval(text)
        if len(found) > 1:
            names = ", ".join(f"{self.name_of(node)}/{id}" for node, id in found[:MATCHES_MAX])
            raise NotFound(f"{text[:80]!r} is ambiguous: it may be {names}", hint=LIST_HINT)
        return found[0]

    async def infos(self, *, closed: bool, skip: int = 0) -> list[ApprovalInfo]:
        """Return the local and remote requests, in order of expiry.

        With `closed`, the latest `CLOSED_MAX` closed local requests are included. With `skip`, only
        the closed local requests that follow that many newer ones are returned.
        """
        if skip > 0:
            older = self.approvals.table.closed(limit=CLOSED_MAX, skip=skip)
            return list(map(self._local_info, reversed(older)))
        rows = self.approvals.table.open()
        if closed:
            rows += self.approvals.table.closed(limit=CLOSED_MAX)
        infos = []
        for info in chain(map(self._local_info, rows), map(self._remote_info, self.remote.all())):
            infos.append(info)
            if len(infos) % INFOS_AT_ONCE == 0:
                await trio.lowlevel.checkpoint()
        return sorted(infos, key=lambda info: (info["expires_ms"], info["id"]))

    def _local_info(self, row: Approval) -> ApprovalInfo:
        me = str(self.me)
        own_vote = next((vote for vote in row.votes if vote.operator == me), None)
        info = self._info(self.approvals.for_display(row), node=self.me.public_key)
        info["client"] = self.client_of(row.task_id)
        if row.is_open and (schedule := self.schedule_of(row.task_id)):
            info["schedule"] = self.redact(schedule)
        if own_vote is not None:
            info["answer"] = _decision(own_vote.approves)
            info["answer_state"] = VOTE_COUNTED
        return info

    def _remote_info(self, seen: RemoteApproval) -> ApprovalInfo:
        info = self._info(seen.approval, node=seen.peer)
        if seen.approves is not None:
            info["answer"] = _decision(seen.approves)
            info["answer_state"] = VOTE_UNCONFIRMED if seen.waits else VOTE_COUNTED
        info["answer_state"] = seen.refusal or info["answer_state"]
        return info

    def _info(self, row: Approval, *, node: bytes) -> ApprovalInfo:
        subject = row.subject
        risk = row.risk
        row = row.at(self.approvals.now_ms())
        # Redaction comes first, because a display's escapes can disguise a secret. The gate keeps
        # secrets out of a request, unless it is older than the secret or comes from another node.
        request = self.redact(row.shown.decode(errors="replace"))
        summary = PromptSummary.of(request)
        files = files_in(request)
        omitted_bytes = summary.omitted_bytes if summary else sum(file.size_bytes for file in files)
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
            "summary": self.redact(row.summary),
            "target": self.redact(row.target),
            "tier": risk.tier.value,
            "score": risk.score,
            "fields": [f"{part.field}: {part}" for part in risk.fields],
            "agent": subject.agent,
            "agent_did": subject.agent_did,
            "module_cid": subject.module_cid,
            "capability": _capability_of(subject),
            "function": subject.function,
            "request": request,
            "request_bytes": row.request_bytes,
            "request_sha256": subject.request_hash.hex(),
            "is_cut": row.is_cut,
            "omitted_bytes": omitted_bytes,
            "files": list(map(_file_info, files)),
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
            "votes": [self._vote_info(vote) for vote in row.votes],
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

    def _vote_info(self, vote: Vote) -> VoteInfo:
        return {
            "operator": vote.operator,
            "name": self.name_of(Did.parse(vote.operator).public_key),
            "decision": _decision(vote.approves),
            "note": vote.note,
            "at_ms": vote.at_ms,
        }


def _capability_of(subject: Subject) -> str:
    if subject.is_deployment:
        return DEPLOYMENT
    return DECISIONS if subject.is_decision else subject.capability.value


def _file_info(file: SentFile) -> ApprovalFile:
    return {
        "name": file.name,
        "media_type": file.media_type,
        "size_bytes": file.size_bytes,
        "sha256": file.sha256,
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


def _decision(approves: bool) -> Decision:
    return "approve" if approves else "deny"
