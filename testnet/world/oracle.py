"""Check the mesh's invariants against the stored data, after every step and at the end.

A power loss may discard only unconfirmed data, and may repeat only GET requests. Restoring a backup
can lose more, so the oracle records exactly which effects and sent tasks each restore removes.
Those effects may happen twice, because the work is redone although a peer may have the first
result, and those tasks may be missing. No other deviation is allowed.
"""

import json
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sandbox.capabilities.http_fetch import FetchRequest
from sandbox.errors import Fault, FaultCode
from sync.journal.messages import ForkFound
from sync.tasks.messages import REFUSED_RIGHT
from sync.tasks.states import DeliveryStatus, TaskState
from sync.tasks.views import TaskView
from testnet.world import stored
from testnet.world.guest import Job
from testnet.world.network import short
from testnet.world.site import AGENTS, NEWS, READINGS, SLOTS, Site, TaskRequest

if TYPE_CHECKING:
    from testnet.world.process import Process
    from testnet.world.world import World

AUDIT_STEPS = 400  # Number of steps between full database checks.


class PromiseBroken(AssertionError):
    """The simulation violated an invariant, such as exactly-once execution."""


@dataclass(slots=True)
class Work:
    """A task requested by a simulated user, with the IDs that the node assigned to it."""

    order: TaskRequest
    sender: Site
    # There can be more than one ID only after a backup was restored.
    ids: list[bytes] = field(default_factory=list)
    cancelled: bool = False  # Whether cancellation was requested.


class Oracle:
    """Observes a simulation, and raises `PromiseBroken` when an invariant is violated."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.works: dict[str, Work] = {}
        self.notes: dict[str, Site] = {}
        self.readings: set[str] = set()  # those that were confirmed to their writers
        self.jobs: dict[str, Job] = {}
        self.refused_jobs: set[str] = set()
        # Effects that a restore removed and that may therefore be repeated, by site index.
        self.redone: defaultdict[int, Counter[str]] = defaultdict(Counter)
        self.asked: Counter[str] = Counter()  # requests to external servers, by URL
        self.forgotten: set[bytes] = set()  # tasks that their sender lost from its database
        self.replies_taken: dict[tuple[bytes, str], str] = {}  # by task and question
        self._replies: set[tuple[bytes, str]] = set()  # (task ID, reply) for each user reply.
        self._labels: dict[bytes, str] = {}
        # The message ID of each task that started, by label and task ID.
        self._message_ids: defaultdict[str, dict[bytes, str]] = defaultdict(dict)
        self._answers: dict[tuple[str, bytes], tuple[str, ...]] = {}
        self._made: dict[tuple[str, bytes, int], bytes] = {}
        self._completed: set[tuple[str, bytes]] = set()
        self._steps = 0
        # For each site, the process and its row-write count at the last check of its task ledgers.
        self._balanced: dict[str, tuple[Process, int]] = {}

    def check(self, claim: bool, words: str) -> None:
        if not claim:
            raise PromiseBroken(words)

    # --- observed events ------------------------------------------------------------------------

    def ordered(self, site: Site, order: TaskRequest) -> None:
        self.works[order.job.label] = Work(order, site)
        for job in order.job.jobs():
            self.jobs[job.label] = job

    def taken(self, site: Site, order: TaskRequest, task_id: bytes) -> None:
        """Record that the node accepted a task and returned its ID to the user."""
        ids = self.works[order.job.label].ids
        if task_id not in ids:
            ids.append(task_id)
        self.check(len(ids) == 1 or site.restores > 0, f"task {order.job.label} was created twice")

    def changed(self, process: Process, task_id: bytes) -> None:
        """Check that a task's receiver has really stored what it acknowledged to the sender."""
        found = stored.sent(process.site, task_id).get(task_id)
        if found is None or found.status is not DeliveryStatus.ACKNOWLEDGED:
            return
        receiver = self._world.site_of(found.peer)
        if receiver.restores or process.site.restores or self._world.is_forked(receiver.me):
            return
        what = f"{short(task_id)} of {process.site.name}"
        row = stored.received(receiver, task_id)
        self.check(row is not None, f"{receiver.name} acknowledged {what} without storing it")
        label = self._labels.get(task_id)
        if found.is_answered and label is not None and row is not None:
            self.check(row, f"{receiver.name} sent a result for {what} without finishing it")
            if stored.view(process.site, task_id).state is TaskState.COMPLETED:
                done = stored.effects(receiver)
                job = self.jobs[label]
                for number in range(job.appends):
                    text = f"{label}/{number}"
                    self.check(
                        done[text] == 1, f"{what} completed, but did not write {text} exactly once"
                    )

    def fault(self, process: Process, label: str, fault: Fault, *, may_be_late: bool) -> None:
        """Check that the simulation's faults explain why an agent's call to the node failed.

        Simulated agents never make invalid calls. Set `may_be_late` if the call could be refused
        for coming too late: a reply to a question that the user may already have answered, or a
        subtask sent by an expired task.
        """
        plan = self._world.plan
        is_expected = (
            # UNKNOWN means that a crash interrupted an external request, which is never repeated.
            fault.code in (FaultCode.CANCELLED, FaultCode.UNKNOWN)
            or (fault.code in (FaultCode.INVALID, FaultCode.NOT_ALLOWED) and may_be_late)
            or plan.wrong_clocks
            or plan.loses_data
        )
        message = f"{label} at {process.site.name} is refused: {fault.code.value}, {fault.why}"
        self._world.trace.note(process.site.name, message)
        self.check(is_expected, message)

    def fetched(self, process: Process, request: FetchRequest) -> None:
        """Check that an agent's HTTP request is not sent twice without a valid cause.

        Valid causes are a restore from backup, a cloned node, or (for GET) a power loss.
        """
        url = str(request.url)
        site = process.site
        self.asked[url] += 1
        losses = site.losses if request.method == "GET" else site.restores
        is_excused = losses > 0 or self._world.is_forked(site.me)
        _, label, _ = url.rsplit("/", 2)
        self.check(
            self.asked[url] <= 1 + self._repeats_allowed(label) or is_excused,
            f"{process.site.name} requested {url} {self.asked[url]} times",
        )

    def settled(self, process: Process, task_id: bytes, answers: list[str]) -> None:
        """Record a task's committed call results, and check that they match earlier attempts."""
        before = self._answers.get((process.site.name, task_id), ())
        for number, (earlier, now) in enumerate(zip(before, answers, strict=False)):
            self.check(
                earlier == now,
                f"call {number} of {short(task_id)} returned a different result on replay",
            )
        if len(answers) > len(before):
            self._answers[process.site.name, task_id] = tuple(answers)

    def replied(self, task_id: bytes, reply: str) -> None:
        self._replies.add((task_id, reply))

    def reply_taken(self, task_id: bytes, question: str, reply: str) -> None:
        """Check that a simulated agent got a reply that was really sent for its `question`.

        Unless the simulation loses data or clones a node, every attempt at the task must also get
        the same reply.
        """
        message = f"{short(task_id)} asked {question!r} and got {reply!r}"
        self.check(reply.rpartition("!")[0] == question, message)
        is_given = reply.endswith("!agent") or (task_id, reply) in self._replies
        self.check(is_given, f"{message}, a reply that was never sent")
        first = self.replies_taken.setdefault((task_id, question), reply)
        plan = self._world.plan
        self.check(first == reply or plan.loses_data or plan.forked, f"{message}, before {first!r}")

    def begun(self, site: Site, task_id: bytes, label: str) -> None:
        self._labels[task_id] = label
        self._message_ids[label][task_id] = stored.message_id(site, task_id)

    def _repeats_allowed(self, label: str) -> int:
        """Return how often the subtask `label` may run again because its parent was restored.

        The parent may reach it after a different number of calls, which changes its message ID.
        """
        message_ids = self._message_ids[label]
        new_ids = max(len(set(message_ids.values())) - 1, 0)
        return min(new_ids, len(self.forgotten.intersection(message_ids)))

    def misbehaved(self, process: Process, peer: bytes, why: str, *, forged: bool) -> None:
        honest = not self._world.is_forked(peer) and not self._world.is_forked(process.site.me)
        self.check(
            not honest,
            f"{process.site.name} accused an honest peer of misbehavior: {why} ({forged=})",
        )

    def fork_found(self, process: Process, fork: ForkFound) -> None:
        message = f"fork of {fork.author.hex()[:6]} in {fork.journal} at {fork.index}"
        self._world.trace.note(process.site.name, message)
        self.check(
            self._world.is_forked(fork.author), f"an honest author's log was frozen: {message}"
        )

    # --- losses ---------------------------------------------------------------------------------

    def before_loss(self, site: Site) -> tuple[Counter[str], set[bytes]]:
        return stored.effects(site), set(stored.sent(site))

    def after_loss(
        self, site: Site, before: tuple[Counter[str], set[bytes]], *, is_restored: bool
    ) -> None:
        site.losses += 1
        lost = before[0] - stored.effects(site)
        forgotten = before[1] - set(stored.sent(site))
        if is_restored:
            site.restores += 1
            self.redone[site.index].update(lost)
            self.forgotten |= forgotten
        self._completed = {key for key in self._completed if key[0] != site.name}
        self._made = {key: id for key, id in self._made.items() if key[0] != site.name}
        self._answers = {
            key: answers for key, answers in self._answers.items() if key[0] != site.name
        }
        self._world.trace.note(
            site.name, f"lost {sum(lost.values())} effects and {len(forgotten)} tasks it had sent"
        )

    # --- after every step -----------------------------------------------------------------------

    def after_step(self, process: Process) -> None:
        site = process.site
        written = (process, site.disk.written)
        if self._balanced.get(site.name) != written:  # most steps write nothing
            for ledger in process.mesh.tasks.views.ledgers():
                self.check(
                    ledger.conserved, f"the task counts of {site.name} do not add up: {ledger}"
                )
            self._balanced[site.name] = written
        self.check(
            len(process.attempts) <= SLOTS * len(AGENTS),
            f"{site.name} is running more attempts than it has workers",
        )
        self._steps += 1
        if self._steps % AUDIT_STEPS == 0:
            self.audit(site)

    def audit(self, site: Site) -> None:
        """Check a simulated node's entire database. Runs periodically and after every crash."""
        if site.reader is not None:
            authors = {log[1] for log in stored.logs(site, (NEWS,))}
            self.check(site.reader not in authors, f"{site.name} stored the entries of a reader")
        for text, times in stored.effects(site).items():
            label = text.partition("/")[0]
            most = 1 + self.redone[site.index][text] + self._repeats_allowed(label)
            self.check(
                times <= most or self._world.is_forked(site.me),
                f"{site.name} wrote {text} {times} times, expected at most {most}",
            )
        for task, call, made in stored.made(site):
            first = self._made.setdefault((site.name, task, call), made)
            self.check(
                first == made,
                f"call {call} of {short(task)} created two subtasks: {short(first)} and "
                f"{short(made)}",
            )
        orphans = stored.orphans(site)
        self.check(not orphans, f"{site.name} has orphaned rows: {orphans}")
        self._check_completions_persist(site)

    def _check_completions_persist(self, site: Site) -> None:
        sent = stored.sent(site)
        if site.process is not None:
            for task_id, row in sent.items():
                if row.is_ended and stored.view(site, task_id).state is TaskState.COMPLETED:
                    self._completed.add((site.name, task_id))
        for name, task_id in self._completed:
            if name == site.name:
                is_ended = task_id in sent and sent[task_id].is_ended
                self.check(
                    is_ended, f"completed task {short(task_id)} is now missing or unfinished"
                )

    # --- after recovery -------------------------------------------------------------------------

    def unsettled(self) -> str:
        """Return a description of the unfinished work; empty if there is none."""
        for site in self._world.sites:
            if site.process is None:
                return f"{site.name} is down"
            if site.process.attempts:
                return f"agents on {site.name} are still running"
            if self._world.is_forked(site.me):
                # The other copy of a forked site may not know the task, so waiting is pointless.
                continue
            if site.requests:
                return f"{site.name} has not accepted all user requests"
            waiting = [id for id, row in stored.sent(site).items() if not row.is_ended]
            if waiting:
                return (
                    f"{site.name} is waiting for {len(waiting)} tasks, including "
                    f"{short(waiting[0])}"
                )
            if leftovers := stored.leftovers(site):
                return f"{site.name} still has rows for work in progress: {leftovers}"
        behind = self._divergence() or self._unconsumed()
        return behind or self._world.erasures.divergence() or self._world.records.divergence()

    def _unconsumed(self) -> str:
        """Name a node that is behind in `READINGS`. A station may miss what the base deleted."""
        base = self._world.sites[0]
        for site in self._world.sites:
            due = stored.readings(site) | (self.readings if site is base else stored.readings(base))
            if missing := due - site.consumed:
                return f"{site.name} has not handled {min(missing)}"
            if stored.logs(site, (READINGS,)) != stored.logs(base, (READINGS,)):
                return f"{site.name} and the base differ in {READINGS}"
        return ""

    def _divergence(self) -> str:
        first, *others = [site for site in self._world.sites if not self._world.is_forked(site.me)]
        mine = stored.logs(first)
        for other in others:
            theirs = stored.logs(other)
            if mine != theirs:
                differ = set(mine) ^ set(theirs)
                return f"{first.name} and {other.name} differ in {len(differ)} logs"
        return self._news_divergence([first, *others])

    def _news_divergence(self, sites: list[Site]) -> str:
        """Name a node that lacks a part of `NEWS`, other than the logs of its own reader."""
        held = {site.name: set(stored.logs(site, (NEWS,))) for site in sites}
        everything = set().union(*held.values())
        for site in sites:
            if any(log[1] != site.reader for log in everything - held[site.name]):
                return f"{site.name} lacks entries of {NEWS}"
        return ""

    def check_final_state(self) -> None:
        """Check the invariants that must hold once all work has finished."""
        for site in self._world.sites:
            self.audit(site)
        honest = [site for site in self._world.sites if not self._world.is_forked(site.me)]
        views = [list(stored.entries(site)) for site in honest]
        self.check(all(view == views[0] for view in views), "honest nodes see different journals")
        for site in honest:
            self._check_task_outcomes(site)
            self._check_task_effects(site, views[0])
            self._check_notes(site, views[0])
        if self._world.forked_site is not None:
            self._check_fork_is_frozen(honest)

    def _check_task_outcomes(self, site: Site) -> None:
        known = stored.sent(site)
        for label, work in self.works.items():
            if work.sender is not site or label in self.refused_jobs:
                continue
            for task_id in work.ids:
                if task_id not in known:
                    self.check(
                        task_id in self.forgotten, f"task {label} is missing from {site.name}"
                    )
                    continue
                self._check_outcome(work, stored.view(site, task_id))

    def _check_outcome(self, work: Work, view: TaskView) -> None:
        conditions = self._world.plan
        label = work.order.job.label
        message = f"{label} ({short(view.id)}) ended as {view.state}: {view.reason}"
        code = json.loads(view.result or "{}").get("metadata", {}).get("code")
        match view.state:
            case TaskState.COMPLETED:
                self.check(not work.order.job.fails, message)
            case TaskState.FAILED if work.order.job.fails:
                pass
            case TaskState.CANCELED:
                self.check(work.cancelled or conditions.distrusts, message)
            case TaskState.FAILED | TaskState.REJECTED if code in ("expired", "timeout"):
                self.check(work.order.lives_ms is not None or conditions.wrong_clocks, message)
            case TaskState.REJECTED if REFUSED_RIGHT in view.reason:
                self.check(conditions.distrusts, message)
            case TaskState.REJECTED:
                self.check(code == "conflict" and work.sender.losses > 0, message)
            case TaskState.FAILED if code == "unknown":
                self.check(self._may_be_unknown(work, view.peer), message)
            case _:
                self.check(False, message)

    def _may_be_unknown(self, work: Work, peer: bytes) -> bool:
        """Return whether the faults so far explain why `peer` has no result for `work`."""
        sender, receiver = work.sender, self._world.site_of(peer)
        if self._world.is_forked(peer) and work.order.job.label[0] == "w":
            return True  # the task may have reached the other copy
        if sender.restores and sender.me in receiver.once_distrusted:
            return True  # the sender lost the result, and the receiver deleted its copy
        # After either side restored a backup, a short-lived task can expire before it is resent.
        return sender.restores + receiver.restores > 0 and work.order.lives_ms is not None

    def _check_task_effects(self, site: Site, entries: list[stored.AuthoredEntry]) -> None:
        by_author: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        for entry in entries:
            by_author[entry.author][entry.text] += 1
        for task_id in stored.sent(site):
            seen = stored.view(site, task_id)
            label = self._labels.get(task_id)
            if label is None or self._world.is_forked(seen.peer):
                continue
            receiver = self._world.site_of(seen.peer)
            done = by_author[receiver.agent_keys[seen.agent].public_key]
            for number in range(self.jobs[label].appends):
                text = f"{label}/{number}"
                may_be_lost = self.redone[receiver.index][text] > 0
                if seen.state is TaskState.COMPLETED:
                    self.check(
                        done[text] >= 1 or may_be_lost,
                        f"journal entry {text} is missing although its task completed",
                    )
                else:
                    self.check(
                        not done[text] or receiver.restores + site.restores > 0,
                        f"journal entry {text} was written although its task is "
                        f"{seen.state}: {seen.reason}",
                    )

    def _check_notes(self, site: Site, entries: list[stored.AuthoredEntry]) -> None:
        times = Counter(entry.text for entry in entries if entry.author == site.me)
        for text, writer in self.notes.items():
            if writer is site:
                lost = self.redone[site.index][text]
                self.check(
                    times[text] >= 1 or lost > 0, f"journal entry {text} of {site.name} was lost"
                )
                self.check(
                    times[text] <= 1 + lost, f"journal entry {text} of {site.name} was duplicated"
                )

    def _check_fork_is_frozen(self, honest: list[Site]) -> None:
        forked_site = self._world.forked_site
        assert forked_site is not None
        keys = set(forked_site.keys())
        frozen = [
            [fact for fact in stored.logs(site) if fact[1] in keys and fact[6] is not None]
            for site in honest
        ]
        self.check(bool(frozen[0]), "the forked journal was not detected")
        self.check(
            all(facts == frozen[0] for facts in frozen),
            "nodes froze the forked journal at different positions",
        )
