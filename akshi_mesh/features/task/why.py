"""Explain why a task is waiting or was refused, and suggest a command to fix it."""

import json
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Mapping,
    Sequence,
)
from dataclasses import KW_ONLY, dataclass

from akshi_mesh.api.errors import NotFound
from akshi_mesh.context.providers import Providers
from akshi_mesh.context.trusted_nodes import TrustedNodes, as_grantee, own_grantees
from akshi_mesh.features.task.operations import (
    TimelineEntry,
    Why,
)
from akshi_mesh.features.task.outcome import outcome_of
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import MARK, TRACEBACK, escape_text
from akshi_mesh.presentation.questions import reply_command
from akshi_mesh.presentation.timeline import describe_awaited, timeline_rows
from akshi_mesh.storage.hold import CONFIRM
from akshi_mesh.storage.reason_texts import missing_right_in, missing_scope_in, missing_trust_in
from akshi_mesh.transport.base import LinkInfo
from akshi_mesh.transport.limits import THROUGH
from identity.envelope import Kind
from identity.keys import Did
from sandbox.agents.agent import Condition
from sandbox.agents.supervisor import Supervisor
from sandbox.formats.hints import RunOn
from sandbox.rules.approvals import Approval, ApprovalState
from sandbox.rules.remedies import MissingTrust, allow_command, cap_options, trust_command
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import UnknownTask
from sync.peer_clocks import CLOCK_HINT, clocks_differ
from sync.storage.database import Database
from sync.tasks.lists import (
    find_offered,
)
from sync.tasks.messages import CLOCK_AHEAD, HELD, REFUSED_RIGHT, status_text
from sync.tasks.receiver import WHY_CHARACTERS_MAX
from sync.tasks.running import RunningTasks
from sync.tasks.states import FINAL_STATES, DeliveryStatus, TaskState, WaitReason
from sync.tasks.views import Fact, TaskView

AGENTS = "akshi-node agents list"
SLOW_START_MS = 5_000  # only tasks older than this report that a remote agent is starting
WORDS_CHARACTERS_MAX = 1_000  # limit on text quoted from a peer; the result has all of it
Facts = Mapping[str, Fact]
_DELIVERY_TEXTS = {
    "queued": "it is stored here, and the peer has not acknowledged it yet",
    "posted": "it is posted: a broker stores it, encrypted, until the peer connects",
    "unknown": "it may have reached the peer; if so, the peer's result will replace this status",
    "acknowledged": "the peer has acknowledged it",
    "expired": "it expired or was cancelled before the peer acknowledged it",
    "refused": "the peer refused it",
}
ID_DIGITS = 64
AWAITED_MAX = 10  # subtasks that `why` names one by one


def quoted(name: str, words: str) -> str:
    r"""Quote untrusted text from the node `name`. Newlines are escaped, except in a traceback.

    >>> quoted("bob", 'no\nhint: type "this"')
    'bob says "no\\nhint: type \'this\'"'
    """
    is_traceback = words.startswith(TRACEBACK)  # gets a higher limit, as its last line matters most
    cut = words[: WHY_CHARACTERS_MAX if is_traceback else WORDS_CHARACTERS_MAX].replace('"', "'")
    return f'{name} says "{escape_text(cut.rstrip(), lines=is_traceback)}"'


def _is_refused_by_peer(view: TaskView) -> bool:
    # A refusal is sent and stored as text, so its prefix is part of the protocol.
    return view.is_by_peer and view.reason.startswith(REFUSED_RIGHT)


def hint_for_peer(view: TaskView, *, me: Did | str) -> str:
    """If a peer refused our task for lack of permission, return a hint on granting it, else "".

    The hint is a `trust add` command for the peer's owner, in which `me` identifies this node. It
    never includes text from the peer. It starts with "if it has an agent", because peers do not
    reveal whether an agent exists.
    """
    if _is_refused_by_peer(view):
        command = _grant(me, view.agent)
        return f"if it has an agent {view.agent!r}, {RunOn.OTHER_MACHINE} {command}"
    return ""


def hint_for_denied_call(view: TaskView, *, me: Did, as_member: Sequence[str] = ()) -> str:
    """If a task failed because its agent lacked a permission, return the command that grants it.

    Otherwise return "". `me` is this node. The missing permission is parsed from the task's error
    message, which names the sender either by DID or as `FLEET --tag TAG`. `as_member` lists the
    sender's names in that second form.
    """
    if view.state is not TaskState.FAILED:
        return ""
    is_here = view.role == "received" or view.peer == me.public_key
    sender = Did(view.peer) if view.role == "received" else me
    why = view.reason
    agent = view.agent
    if view.role == "sent" and (hint := _hint_for_scope(view, me)):
        return hint
    senders = (str(sender), *as_member)
    found = (trust_command(missing_trust_in(why, who), who, agent) for who in senders)
    command = next(filter(None, found), "") or allow_command(missing_right_in(why, agent))
    return f"{RunOn.OTHER_MACHINE} {command}" if command and not is_here else command


def _hint_for_scope(view: TaskView, me: Did) -> str:
    """If our task lacked a capability in its token or its `--scope`, say how to add it."""
    caps = missing_scope_in(view.reason, str(me))
    options = " ".join(cap_options("--cap" if view.client else "--scope", caps))
    if options and view.origin_task is not None:
        return (
            f"this subtask inherits the limits of task {view.origin_task.hex()[:8]}; "
            f"allow {', '.join(options.split()[1::2])} in that task's token or scope"
        )
    command = f"client add {view.client}" if view.client else "task send"
    return options and f"repeat `{command}` with {options}"


def hint_for_owner(view: TaskView, *, agents: Collection[str], command: str = "") -> str:
    """If this node rejected a task for lack of permission, return the command that would allow it.

    Otherwise return "". If the task's agent is not among the local `agents`, the command lists the
    agents instead. `command` replaces the default prefix `akshi-node trust add DID`, for example to
    select a fleet tag.
    """
    # A task rejected on arrival has no result, so its reason comes from us and not from an agent.
    is_turned_away = view.role == "received" and view.is_ended and view.result is None
    if is_turned_away and view.reason.startswith(REFUSED_RIGHT):
        grant = (
            f"{command} --allow a2a:{view.agent}" if command else _grant(Did(view.peer), view.agent)
        )
        return grant if view.agent in agents else AGENTS
    return ""


def _reported_wait(view: TaskView) -> WaitReason | None:
    """Return the wait reason in a task's latest progress update, or None."""
    return (
        WaitReason.of(status_text(view.progress)) if view.progress and not view.is_ended else None
    )


def _grant(who: Did | str, agent: str) -> str:
    return f"akshi-node trust add {who} --allow a2a:{agent}"


def sent(facts: Facts, peer: str) -> list[str]:
    """Return lines that describe the status of a task sent to `peer`. Some may be empty."""
    waits = facts["counted"] in ("queued", "acknowledged") and not facts["answered_by_peer"]
    made = facts.get("made_by_task")
    return [
        f"sent to agent {facts['agent']} at {peer}",
        f"by call {facts['made_by_call']} of task {made}" if made else "",
        _DELIVERY_TEXTS[str(facts.get("delivery", facts["counted"]))],
        _state(facts),
        "it is being cancelled"
        if facts["cancel_asked"] and facts["state"] not in FINAL_STATES
        else "",
        f"the link to {peer} is {facts['link']}" if waits else "",
        quoted(peer, str(facts["held_back"])) if facts["held_back"] else "",
        f"delivery attempts without a response: {facts['attempts']}" if facts["attempts"] else "",
        _expiry(facts) if waits else "",
    ]


def unplaced(facts: Facts, pool: str, why: str) -> list[str]:
    """Return lines that describe the status of a task that no node in `pool` has accepted yet.

    `why` is the reason that the task is still waiting.
    """
    asked = f"sent to agent {facts['agent']} at a member of {pool}"
    if facts["state"] in FINAL_STATES:
        return [asked, "no pool member accepted it", _state(facts)]
    return [asked, "it is queued here until a pool member has capacity", why, _expiry(facts)]


def received(facts: Facts, peer: str) -> list[str]:
    """Return lines that describe the status of a task received from `peer`. Some may be empty."""
    ended = facts["state"] in FINAL_STATES
    delivered = (
        "the sender has its result"
        if facts["result_delivered"]
        else "the sender has not acknowledged its result yet"
    )
    has_begun = facts["running"] or facts.get("parked")
    not_ready = f"agent {facts['agent']} is not accepting tasks right now"
    turned = facts.get("turned_away")
    return [
        f"sent by {peer} to agent {facts['agent']}",
        f"rejected on arrival: {turned}" if turned else "",
        _state(facts),
        "it is being cancelled" if facts["cancel_asked"] and not ended else "",
        delivered if ended and not turned else "",
        "" if ended or facts["agent_ready"] else not_ready,
        "" if ended or has_begun else f"tasks waiting for this agent: {facts['waiting_for_agent']}",
        "" if ended else _expiry(facts),
    ]


def _insights(view: TaskView, timeline: Sequence[TimelineEntry]) -> list[str]:
    """Return unescaped lines on what a task awaits, and on its stage, outcome and timeline."""
    awaited = [entry for entry in timeline if entry["status"] == "awaited"]
    lines = [f"it waits for {describe_awaited(entry)}" for entry in awaited[:AWAITED_MAX]]
    if len(awaited) > AWAITED_MAX:
        lines.append(f"it waits for {human.plural(len(awaited) - AWAITED_MAX, 'more subtask')}")
    if view.stage and view.state is not TaskState.COMPLETED:
        lines.append(f"stage: {view.stage}")
    outcome = outcome_of(view, json.loads(view.result or "{}")) if view.is_ended else None
    if outcome == "unknown":
        lines.append("outcome unknown: find out before you send it again")
        lines.append(f"its message ID is {view.message_id}")
    elif outcome == "rejected":
        lines.append("rejected: the agent, or a person whom it asked, said no")
    rows = timeline_rows(timeline, is_in_doubt=outcome == "unknown")
    return lines + ["  ".join(filter(None, row)) for row in rows]


def _marked_lines(text: str) -> list[str]:
    """Escape `text`. A traceback keeps its lines, marked so that they cannot pass for ours."""
    first, *more = text.rstrip().split("\n") if TRACEBACK in text else [text]
    return [escape_text(first), *(MARK + escape_text(line) for line in more)]


def _state(facts: Facts) -> str:
    words = TaskState(str(facts["state"])).word.replace("-", " ")
    return f"{words}: {facts['reason']}" if facts["reason"] else words


def _expiry(facts: Facts) -> str:
    left_s = int(str(facts["expires_in_s"]))
    return f"it expires in {human.duration(left_s)}" if left_s > 0 else "it has expired"


def visibility(place: Mapping[str, object]) -> str:
    if place["shown"]:
        return "it is visible" + (", but dated in the future" if place.get("is_in_future") else "")
    if place["frozen_at"] is not None:
        return f"hidden: its author forked this log at entry {place['frozen_at']}"
    if not place["covered"]:
        return "hidden: it is not signed yet"
    return "hidden: its author forked an earlier log"


@dataclass(eq=False, repr=False)
class Explainer:
    """Explains to the user why a task is waiting or failed, and suggests what to do about it.

    It can also describe the status of a message to a peer (an envelope) or of a journal entry.

    Attributes:
        questions: returns a task's open approval requests.
        entries: returns details of the journal entries with an id, including hidden entries.
    """

    database: Database
    mesh: SyncEngine
    supervisor: Supervisor
    running: RunningTasks
    _: KW_ONLY
    trust: TrustedNodes
    did: Did
    agents: Collection[str]  # the names of this node's agents
    operators: Callable[[], Sequence[bytes]]  # returns the keys that may approve for the owner
    questions: Callable[[bytes], Sequence[Approval]]
    links: Callable[[], Sequence[LinkInfo]]
    entries: Callable[[bytes], Awaitable[Sequence[Mapping[str, object]]]]
    name_of: Callable[[bytes], str]  # returns a node's display name
    clock: Callable[[], Moment]
    is_queued: Callable[[bytes], bool]  # whether a task's approval request waits behind others
    providers: Providers
    is_on_hold: Callable[[str], bool] = lambda _agent: False  # whether the node's hold delays it

    async def renew(self, view: TaskView) -> None:
        """Ask the peer that runs an unfinished task for the current state of its agents.

        This waits only briefly for the response, and does nothing for a local task.
        """
        if self._is_open_on_peer(view) and not view.is_placing:
            await self.providers.directory.ask_briefly(view.peer)

    def _is_open_on_peer(self, view: TaskView) -> bool:
        return not view.is_ended and view.role == "sent" and view.peer != self.did.public_key

    def _link_to(self, peer: bytes) -> LinkInfo | None:
        return next((link for link in self.links() if link.peer == peer), None)

    def _waits_for_agent(self, view: TaskView) -> tuple[str, str]:
        """Return (reason, hint) for a task that is waiting for its local or remote agent."""
        # An agent's own progress never has this state.
        is_submitted = view.state is TaskState.SUBMITTED
        if is_submitted and view.progress and status_text(view.progress) == HELD:
            resume = f"{RunOn.OTHER_MACHINE} akshi-node task resume {view.id.hex()}"
            return quoted(self.name_of(view.peer), HELD), resume
        directory = self.providers.directory
        state = directory.state_there(view.peer, view.agent) if self._is_open_on_peer(view) else ""
        if state == Condition.STARTING and self.clock().wall_ms - view.created_ms >= SLOW_START_MS:
            return f"agent {view.agent} is starting on {self.name_of(view.peer)}", ""
        if state == Condition.STOPPED:
            why = f"agent {view.agent} is stopped on {self.name_of(view.peer)}"
            return why, f"{RunOn.OTHER_MACHINE} {AGENTS}"
        here = self._waits_here(view)
        told = self._reported_wait_text(view)
        is_subtask = bool(told[0]) and _reported_wait(view) is WaitReason.SUBTASK
        is_exact = is_subtask and not here[1]  # more specific than "parked"
        return here if here[0] and not is_exact else told

    def placed(self, view: TaskView, progress: str) -> str:
        """Return a task's `progress` message for display.

        If the message is one of the standard reasons for waiting (`WaitReason`), "on NODE" is
        appended to name the node where the task waits.
        """
        if WaitReason.of(progress) is None:
            return progress
        is_here = view.peer == self.did.public_key
        return f"{progress} on {'this node' if is_here else self.name_of(view.peer)}"

    def _reported_wait_text(self, view: TaskView) -> tuple[str, str]:
        """Return (reason, hint) for why a task is waiting, as its agent's node last reported."""
        wait = _reported_wait(view)
        if not wait or (wait is WaitReason.APPROVAL and not self._is_open_on_peer(view)):
            return "", ""  # `_waits_here` has more detail on local approval requests
        if self._link_problem(view):  # a link failure is more recent than the report
            return "", ""
        if wait is not WaitReason.APPROVAL:
            return self.placed(view, wait), ""
        is_here = self.providers.approvals.has_open_request_from(view.peer)
        where = "" if is_here else f"{RunOn.OTHER_MACHINE} "
        return self.placed(view, wait), f"{where}akshi-node approvals list"

    def is_held(self, view: TaskView) -> bool:
        """Return whether a task is waiting for `task resume`, here or on its agent's node."""
        if view.is_ended:
            return False
        if not self._is_open_on_peer(view):
            return bool(self.running.why_held(view.id))
        if view.state is not TaskState.SUBMITTED or not view.progress:
            return False
        return status_text(view.progress) == HELD

    def wait_reason(self, view: TaskView, why: str) -> WaitReason | None:
        """Return the reason for waiting that a task last reported, if `why` is its display text.

        Return None if `why` is any other message, or if the task reported no such reason.
        """
        wait = _reported_wait(view)
        return wait if wait and why == self.placed(view, wait) else None

    def refused_sender(self, view: TaskView) -> str:
        """If a task ended because its sender may not use the agent, return the sender, else "".

        The sender is named as in a `trust add` command: by DID, or as `FLEET --tag TAG`.
        """
        if _is_refused_by_peer(view):
            return self._grantee_at(view.peer)
        if view.state is not TaskState.FAILED:
            return ""
        # The permission may have been removed while the task was running.
        is_ours = view.role == "sent"
        senders = [str(self.did), *own_grantees(self.trust)] if is_ours else [str(Did(view.peer))]
        only_agent = MissingTrust(caps=(), lacks_agent=True)
        return next(
            (who for who in senders if missing_trust_in(view.reason, who) == only_agent), ""
        )

    def briefly(self, view: TaskView) -> tuple[str, str]:
        """Return (reason, hint) for a waiting or unsuccessful task. Either may be empty."""
        if view.state is TaskState.COMPLETED and not view.reason:
            return "", ""
        if view.is_placing:
            return self.providers.pool.explain(view)
        if (question := self.mesh.tasks.views.question(view)) and not view.is_cancel_asked:
            reply = reply_command(view.id.hex(), question.id)
            may_reply = view.role == "sent" or self.mesh.tasks.views.of_own_device(view.id)
            return "it waits for a reply to its question", reply if may_reply else ""
        waits, remedy = self._waits_for_agent(view)
        if clocks := self._clocks_differ(view):
            return self._deferral_reason(view) or clocks, CLOCK_HINT
        why = self._why_of(view) or waits or self._deferral_reason(view) or self._link_problem(view)
        return why, remedy or self._hint(view)

    def _clocks_differ(self, view: TaskView) -> str:
        """Describe how clock skew affects a remote task, or return an empty string."""
        ahead_ms = self.mesh.clocks.ahead_ms(view.peer) if self._is_open_on_peer(view) else 0
        if not ahead_ms or (ahead_ms < 0 and view.delivery is not DeliveryStatus.QUEUED):
            return ""
        differ = clocks_differ(self.name_of(view.peer), ahead_ms)
        if ahead_ms < 0:
            return f"{differ}, so it does not accept the task yet"
        return (
            f"{differ}, so this node refuses its answers; the task may have run, do not repeat it"
        )

    def _why_of(self, view: TaskView) -> str:
        """Return why a task did not succeed, quoting the reason if it comes from a peer."""
        if view.is_by_peer and view.peer != self.did.public_key and view.reason:
            return quoted(self.name_of(view.peer), view.reason)
        return view.reason

    def _deferral_reason(self, view: TaskView) -> str:
        """Return why the receiving node has deferred a task, or an empty string."""
        reason = self.mesh.tasks.views.held_back(view)
        if not reason:
            return ""
        is_here = view.peer == self.did.public_key
        words = reason if is_here else quoted(self.name_of(view.peer), reason)
        return words if reason.startswith(CLOCK_AHEAD) else f"it is waiting for capacity: {words}"

    def _waits_here(self, view: TaskView) -> tuple[str, str]:
        """Return (reason, hint) for a task that is waiting on this node, or two empty strings."""
        if view.is_ended or self._is_open_on_peer(view):
            return "", ""
        if why := self.running.why_held(view.id):
            return (
                f"it is waiting for an operator: {why}",
                f"akshi-node task resume {view.id.hex()}",
            )
        if self.is_on_hold(view.agent):
            return "it is waiting for an operator: this node is on hold", CONFIRM
        for request in self.questions(view.id):
            if request.state is ApprovalState.PENDING:
                why = (
                    f"it is waiting for an operator: {request.id} must be approved by "
                    f"{self._approvers(request)}"
                )
                if view.client is not None:  # do not reveal the operators to an API client
                    why = f"{WaitReason.APPROVAL} on this node: {request.id}"
                return why, f"akshi-node approvals show {request.id}"
        if self.is_queued(view.id):
            why = (
                f"it is waiting for an operator: earlier approval requests of agent {view.agent} "
                "come first"
            )
            return why, "akshi-node approvals list"
        agent = next(
            (status for status in self.supervisor.status() if status.name == view.agent), None
        )
        if agent is None:
            return "", ""
        if agent.condition is Condition.STOPPED:
            why = f"agent {agent.name} is stopped: {agent.why}"
            return why, agent.hint or "akshi-node agents list"
        if agent.queue_reason and view.id not in self.supervisor.agent(agent.name).sessions:
            why = f"it is waiting for a process of agent {agent.name}"
            return f"{why}: {agent.why or agent.queue_reason}", AGENTS
        if agent.condition is Condition.STARTING and not agent.cid:
            why = f"agent {agent.name} is starting"
            if not self.supervisor.agent(agent.name).spec.is_native:
                why += " (about half a minute if it has to be compiled)"
            return why, ""
        if (parked_for := self.mesh.tasks.views.parked_for(view.id)) is not None:
            # The state already explains the wait.
            is_asking = view.state is TaskState.INPUT_REQUIRED
            return "" if is_asking else f"it is parked, and waits for {parked_for}", ""
        return self._waits_behind(view)

    def _waits_behind(self, view: TaskView) -> tuple[str, str]:
        """Return (reason, hint) if an earlier task for the same agent is waiting for approval."""
        for earlier in self.supervisor.agent(view.agent).ahead_of(view.id):
            for request in self.questions(earlier):
                if request.state is ApprovalState.PENDING:
                    why = (
                        f"an earlier task of agent {view.agent} is waiting for an operator: "
                        f"{request.id}"
                    )
                    return why, f"akshi-node approvals show {request.id}"
        return "", ""

    def _approvers(self, asked: Approval) -> str:
        """Describe who must approve the request `asked`."""
        operators = map(self.name_of, self.operators())
        names = ["the owner of this node", *operators]
        return " or ".join(names) if asked.quorum == 1 else f"{asked.quorum} of: {', '.join(names)}"

    def _link_problem(self, view: TaskView) -> str:
        """Describe any problem with the link to a task's node, or return an empty string."""
        if not self._is_open_on_peer(view):
            return ""
        link = self._link_to(view.peer)
        if link is not None and link.state == "up":
            return link.last_failure or ""
        if revoked := self._revoked(view.peer):
            return revoked
        if (
            link is None
            and self.trust.is_trusted(view.peer)
            and not self.trust.has_entry(view.peer)
        ):
            return ""  # the link to a fleet member was closed because it was idle
        name = self.name_of(view.peer)
        if self.mesh.tasks.views.posted_ms(view):
            until = human.when(view.expires_ms)
            return f"{name} is not linked; the task is posted, and waits for it until {until}"
        why = link.last_failure if link is not None else "its address is unknown"
        not_linked = f"{name} is not linked" + (f": {why}" if why else "")
        return "; ".join(filter(None, (not_linked, self._not_posted(view))))

    def _revoked(self, peer: bytes) -> str:
        """Return a message if `peer` was revoked from its fleet and is not otherwise trusted."""
        trust = self.trust
        is_out = trust.store.fleets and not trust.may_dial(peer) and trust.members.is_revoked(peer)
        return f"{self.name_of(peer)} was revoked, so no answer will come" if is_out else ""

    def _not_posted(self, view: TaskView) -> str:
        """Return why a queued task has not reached its peer's mailbox at a broker, or ""."""
        mail = self.mesh.tasks.mail
        if view.delivery is not DeliveryStatus.QUEUED or not mail.serves(view.peer):
            return ""
        if mail.waits_for_link(view.id):
            return "the task has a file that is too large for mail, so it waits for a link"
        why, remedy = self.providers.mail.error(view.peer)
        return why and f"the task is not posted: {why}" + (f" ({remedy})" if remedy else "")

    def _grantee_at(self, peer: bytes) -> str:
        """Return the arguments that identify this node in a `trust add` command on `peer`."""
        return str(self.did) if self.trust.has_entry(peer) else as_grantee(self.trust, self.did)

    def _hint(self, view: TaskView) -> str:
        """Return a command that may fix a waiting or refused task, or an empty string."""
        if view.is_ended or view.role == "received":
            if grant := hint_for_peer(view, me=self._grantee_at(view.peer)):
                return f"check the name with `agents list {self.name_of(view.peer)}`; {grant}"
            return hint_for_denied_call(
                view, me=self.did, as_member=own_grantees(self.trust) if view.role == "sent" else ()
            )
        if not self.trust.may_dial(view.peer) and view.peer != self.did.public_key:
            if self._revoked(view.peer):
                return f"akshi-node task cancel {view.id.hex()[:ID_DIGITS]}"
            return f"akshi-node trust add {Did(view.peer)}"
        link = self._link_to(view.peer)
        return (link.hint or "") if link else ""

    # --- why --------------------------------------------------------------------------------------

    async def of_other(self, any_id: str) -> Why | None:
        """Describe the status of the journal entry or peer message with the ID `any_id`.

        Return None if there is neither.
        """
        return await self._entry(any_id) or self._other_envelope(any_id)

    def of_task(self, task_id: bytes, timeline: Sequence[TimelineEntry] = ()) -> Why:
        """Explain a task's status, or why it was refused. Raises NotFound."""
        try:
            facts = self.mesh.tasks.views.why(task_id, self.clock())
        except UnknownTask as unknown:
            raise NotFound(str(unknown), hint="akshi-node task list") from unknown
        view = self.mesh.tasks.views.get(task_id)
        peer = self.name_of(view.peer)
        if view.is_placing:
            why, hint = self.providers.pool.explain(view)
            story = [escape_text(line) for line in unplaced(facts, peer, why) if line]
            return {"id": task_id.hex(), "kind": "task", "story": story, "hint": hint}
        if view.pool is not None:
            peer = f"{peer} of {self.name_of(view.pool)}"
        explain = sent if view.role == "sent" else received
        # The reason may contain untrusted text, so each line is escaped below.
        story = explain({**facts, "reason": self._why_of(view)}, peer)
        story += [
            self._clocks_differ(view),
            self._delivery_delay(view),
            self._not_posted(view),
            self._waits_for_agent(view)[0],
            f"its error: {error}" if (error := self.mesh.tasks.views.pause_error(view.id)) else "",
        ]
        lines = [line for text in story if text for line in _marked_lines(text)]
        lines += map(escape_text, _insights(view, timeline))
        command = self.trust.command_for(view.peer) if view.role == "received" else ""
        hint = self.briefly(view)[1] or hint_for_owner(view, agents=self.agents, command=command)
        if str(facts.get("held_back", "")).startswith(CLOCK_AHEAD):
            hint = CLOCK_HINT
        return {"id": task_id.hex(), "kind": "task", "story": lines, "hint": hint}

    def _delivery_delay(self, view: TaskView) -> str:
        """Return any known reason why a sent task has not reached its peer."""
        if not self._is_open_on_peer(view):
            return ""
        if not self.trust.may_dial(view.peer):
            why = "the peer is not trusted, so this node does not connect to it"
            return self._revoked(view.peer) or why
        if (link := self._link_to(view.peer)) is None:
            return ""
        if not link.last_failure:
            is_relayed = (link.address or "").startswith(THROUGH)
            return f"the link goes {link.address}" if is_relayed else ""
        if link.state == "up":
            return link.last_failure
        return f"the last attempt to connect: {link.last_failure}"

    def _other_envelope(self, any_id: str) -> Why | None:
        """Explain the unacknowledged task result or cancellation with this id, or return None."""
        if len(any_id) != ID_DIGITS or not set(any_id) <= set("0123456789abcdef"):
            return None
        found = find_offered(self.database, bytes.fromhex(any_id))
        if found is None or found[0] == Kind.TASK.value:
            return None
        kind, task_id, peer = found
        story = [
            f"the {kind} of task {task_id.hex()}",
            f"it is resent to {self.name_of(peer)} until it is acknowledged",
        ]
        return {"id": any_id, "kind": "envelope", "story": story, "hint": ""}

    async def _entry(self, any_id: str) -> Why | None:
        try:
            nonce = bytes.fromhex(any_id)
        except ValueError:
            return None
        places = await self.entries(nonce)
        if not places:
            return None
        story: list[str] = []
        for place in places:
            author = self.name_of(bytes.fromhex(str(place["author"])))
            story.append(f"entry {place['seq']} in a log by {author} in journal {place['journal']}")
            story.append(f"epoch {place['epoch']}")
            if place["originator"]:
                story.append(
                    escape_text(f"written for {place['originator']}, according to its author")
                )
            if place["task"]:
                story.append(f"by task {place['task']}")
            story.append(visibility(place))
        hint = ""
        if any(place["frozen_at"] is not None and not place["shown"] for place in places):
            hint = f"akshi-node trust accept-fork {Did(bytes.fromhex(str(places[0]['author'])))}"
        return {"id": any_id, "kind": "entry", "story": story, "hint": hint}
