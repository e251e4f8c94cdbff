"""Check the promises against the stored data, after every step and at the end.

A power cut may lose only what nobody was told, and may repeat only a GET. The oracle records
exactly which effects and tasks a restored backup removes from a disk. Such an effect may occur a
second time, because the work is done again while a peer may already have the first result. Such a
sent task may be missing. No other deviation is allowed.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sandbox.capabilities.http_fetch import FetchRequest
from sandbox.errors import Fault, FaultCode
from sync.journal.messages import ForkFound
from sync.tasks.states import DeliveryStatus, TaskState
from sync.tasks.views import TaskView
from testnet.world import stored
from testnet.world.guest import Job
from testnet.world.network import short
from testnet.world.site import AGENTS, SLOTS, Site, TaskRequest

if TYPE_CHECKING:
    from testnet.world.process import Process
    from testnet.world.world import World

AUDIT_STEPS = 400  # steps between two checks of a whole disk


class PromiseBroken(AssertionError):
    """A promise was not kept."""


@dataclass(slots=True)
class Work:
    """One request of a person, and its outcome."""

    order: TaskRequest
    sender: Site
    # Ids that the person was told; a person repeats a request only once.
    ids: list[bytes] = field(default_factory=list)
    cancelled: bool = False  # somebody asked to cancel it


class Oracle:
    """Checks all promises, and raises `PromiseBroken` for one that is not kept."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.works: dict[str, Work] = {}
        self.notes: dict[str, Site] = {}
        self.jobs: dict[str, Job] = {}
        self.refused_jobs: set[str] = set()
        # Effects that may occur again.
        self.redone: defaultdict[int, Counter[str]] = defaultdict(Counter)
        self.asked: Counter[str] = Counter()  # requests to external servers, by URL
        self.forgotten: set[bytes] = set()  # tasks that their sender's disk has lost
        self.replies_taken: dict[tuple[bytes, str], str] = {}  # by task and question
        self._replies: set[tuple[bytes, str]] = set()  # that people gave, with their tasks
        self._labels: dict[bytes, str] = {}
        self._answers: dict[tuple[str, bytes], tuple[str, ...]] = {}
        self._made: dict[tuple[str, bytes, int], bytes] = {}
        self._completed: set[tuple[str, bytes]] = set()
        self._steps = 0
        # For each site: the process, and its number of written rows, when its accounts last added
        # up.
        self._balanced: dict[str, tuple[Process, int]] = {}

    def check(self, claim: bool, words: str) -> None:
        if not claim:
            raise PromiseBroken(words)

    # --- what is told to it ---------------------------------------------------------------------

    def ordered(self, site: Site, order: TaskRequest) -> None:
        self.works[order.job.label] = Work(order, site)
        for job in order.job.jobs():
            self.jobs[job.label] = job

    def taken(self, site: Site, order: TaskRequest, task_id: bytes) -> None:
        """Note that the node has told the person the id of the task."""
        ids = self.works[order.job.label].ids
        if task_id not in ids:
            ids.append(task_id)
        self.check(len(ids) == 1 or site.restores > 0, f"{order.job.label} was made twice")

    def changed(self, process: "Process", task_id: bytes) -> None:
        """Check that the peer's disk confirms what the sender believes about a task."""
        found = stored.sent(process.site, task_id).get(task_id)
        if found is None or found.status is not DeliveryStatus.ACKNOWLEDGED:
            return
        doer = self._world.site_of(found.peer)
        if doer.restores or process.site.restores or self._world.is_forked(doer.me):
            return
        what = f"{short(task_id)} of {process.site.name}"
        row = stored.received(doer, task_id)
        self.check(row is not None, f"{doer.name} acknowledged {what} and has not stored it")
        label = self._labels.get(task_id)
        if found.is_answered and label is not None and row is not None:
            self.check(row, f"{doer.name} answered {what} and has not finished it")
            if stored.view(process.site, task_id).state is TaskState.COMPLETED:
                done = stored.effects(doer)
                job = self.jobs[label]
                for number in range(job.appends):
                    text = f"{label}/{number}"
                    self.check(done[text] == 1, f"{what} is completed without its effect {text}")

    def fault(self, process: "Process", label: str, fault: Fault) -> None:
        """Check a fault that a guest received: the simulated guests make only allowed calls."""
        plan = self._world.plan
        cut_off = fault.code is FaultCode.UNKNOWN  # an external act that is not repeated
        is_fair = (
            fault.code is FaultCode.CANCELLED or cut_off or plan.wrong_clocks or plan.loses_data
        )
        is_fair = is_fair or "reply" in fault.why  # a person was quicker than the agent
        words = f"{label} at {process.site.name} is refused: {fault.code.value}, {fault.why}"
        self._world.trace.note(process.site.name, words)
        self.check(is_fair or "expir" in fault.why, words)

    def fetched(self, process: "Process", request: FetchRequest) -> None:
        """Check that no crash repeats a request to an external server, and no power cut a POST."""
        url = str(request.url)
        site = process.site
        self.asked[url] += 1
        losses = site.losses if request.method == "GET" else site.restores
        is_excused = losses > 0 or self._world.is_forked(site.me)
        self.check(
            self.asked[url] == 1 or is_excused,
            f"{process.site.name} asked {url} {self.asked[url]} times",
        )

    def settled(self, process: "Process", task_id: bytes, answers: list[str]) -> None:
        """Store the answers that effects depend on: later attempts must get the same ones."""
        before = self._answers.get((process.site.name, task_id), ())
        for number, (earlier, now) in enumerate(zip(before, answers, strict=False)):
            self.check(earlier == now, f"call {number} of {short(task_id)} is answered otherwise")
        if len(answers) > len(before):
            self._answers[process.site.name, task_id] = tuple(answers)

    def replied(self, task_id: bytes, reply: str) -> None:
        self._replies.add((task_id, reply))

    def reply_taken(self, task_id: bytes, question: str, reply: str) -> None:
        """Check that an agent gets a reply to its very question, and the same in each attempt."""
        words = f"{short(task_id)} asked {question!r} and got {reply!r}"
        self.check(reply.rpartition("!")[0] == question, words)
        is_given = reply.endswith("!agent") or (task_id, reply) in self._replies
        self.check(is_given, f"{words}, which nobody said")
        first = self.replies_taken.setdefault((task_id, question), reply)
        plan = self._world.plan
        self.check(first == reply or plan.loses_data or plan.forked, f"{words}, before {first!r}")

    def begun(self, task_id: bytes, label: str) -> None:
        self._labels[task_id] = label

    def misbehaved(self, process: "Process", peer: bytes, why: str, *, forged: bool) -> None:
        honest = not self._world.is_forked(peer) and not self._world.is_forked(process.site.me)
        self.check(not honest, f"{process.site.name} accuses an honest peer: {why} ({forged=})")

    def fork_found(self, process: "Process", fork: ForkFound) -> None:
        words = f"fork of {fork.author.hex()[:6]} in {fork.journal} at {fork.index}"
        self._world.trace.note(process.site.name, words)
        self.check(self._world.is_forked(fork.author), f"an honest author is frozen: {words}")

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

    def after_step(self, process: "Process") -> None:
        site = process.site
        written = (process, site.disk.written)
        if self._balanced.get(site.name) != written:  # most steps write nothing
            for ledger in process.mesh.tasks.views.ledgers():
                self.check(ledger.conserved, f"{site.name} does not balance: {ledger}")
            self._balanced[site.name] = written
        self.check(len(process.attempts) <= SLOTS * len(AGENTS), f"{site.name} overworks agents")
        self._steps += 1
        if self._steps % AUDIT_STEPS == 0:
            self.audit(site)

    def audit(self, site: Site) -> None:
        """Check the whole disk of a site; called at crashes and from time to time."""
        for text, times in stored.effects(site).items():
            most = 1 + self.redone[site.index][text]
            self.check(
                times <= most or self._world.is_forked(site.me),
                f"{site.name} wrote {text} {times} times, at most {most} can be explained",
            )
        for task, call, made in stored.made(site):
            first = self._made.setdefault((site.name, task, call), made)
            self.check(
                first == made, f"call {call} of {short(task)} made {short(first)} and {short(made)}"
            )
        orphans = stored.orphans(site)
        self.check(not orphans, f"{site.name} keeps rows that nothing needs: {orphans}")
        self._nothing_is_taken_back(site)

    def _nothing_is_taken_back(self, site: Site) -> None:
        sent = stored.sent(site)
        if site.process is not None:
            for task_id, row in sent.items():
                if row.is_ended and stored.view(site, task_id).state is TaskState.COMPLETED:
                    self._completed.add((site.name, task_id))
        for name, task_id in self._completed:
            if name == site.name:
                is_ended = task_id in sent and sent[task_id].is_ended
                self.check(is_ended, f"{short(task_id)} was done and is not")

    # --- when all is calm -----------------------------------------------------------------------

    def unsettled(self) -> str:
        """Return a description of the unfinished work; empty if there is none."""
        for site in self._world.sites:
            if site.process is None:
                return f"{site.name} is down"
            if site.process.attempts:
                return f"agents at {site.name} work"
            if self._world.is_forked(site.me):
                # The other copy of a forked site may not know the task, so waiting is pointless.
                continue
            if site.requests:
                return f"the person at {site.name} waits"
            waiting = [id for id, row in stored.sent(site).items() if not row.is_ended]
            if waiting:
                return f"{site.name} waits for {len(waiting)} tasks: {short(waiting[0])}"
            if leftovers := stored.leftovers(site):
                return f"{site.name} has leftovers: {leftovers}"
        return self._divergence()

    def _divergence(self) -> str:
        first, *others = [s for s in self._world.sites if not self._world.is_forked(s.me)]
        mine = stored.logs(first)
        for other in others:
            theirs = stored.logs(other)
            if mine != theirs:
                differ = set(mine) ^ set(theirs)
                return f"{first.name} and {other.name} differ in {len(differ)} logs"
        return ""

    def check_final_state(self) -> None:
        """Check all promises for everything that has happened."""
        for site in self._world.sites:
            self.audit(site)
        honest = [s for s in self._world.sites if not self._world.is_forked(s.me)]
        views = [list(stored.entries(site)) for site in honest]
        self.check(all(view == views[0] for view in views), "honest nodes see different journals")
        for site in honest:
            self._works_have_ended(site)
            self._completed_is_done(site, views[0])
            self._notes_are_kept(site, views[0])
        if self._world.forked_site is not None:
            self._forked_author_is_frozen(honest)

    def _works_have_ended(self, site: Site) -> None:
        known = stored.sent(site)
        for label, work in self.works.items():
            if work.sender is not site or label in self.refused_jobs:
                continue
            for task_id in work.ids:
                if task_id not in known:
                    self.check(task_id in self.forgotten, f"{label} is gone from {site.name}")
                    continue
                self._end_is_explained(work, stored.view(site, task_id))

    def _end_is_explained(self, work: Work, view: TaskView) -> None:
        conditions = self._world.plan
        label = work.order.job.label
        words = f"{label} ({short(view.id)}) ended as {view.state}: {view.reason}"
        match view.state:
            case TaskState.COMPLETED:
                self.check(not work.order.job.fails, words)
            case TaskState.FAILED if work.order.job.fails and "guest" not in view.reason:
                pass
            case TaskState.CANCELED:
                self.check(work.cancelled or conditions.distrusts, words)
            case TaskState.FAILED | TaskState.REJECTED if "expired" in view.reason:
                self.check(work.order.lives_ms is not None or conditions.wrong_clocks, words)
            case TaskState.REJECTED if "no right" in view.reason:
                self.check(conditions.distrusts, words)
            case TaskState.REJECTED:
                self.check("message id" in view.reason and work.sender.losses > 0, words)
            case TaskState.FAILED if "no result arrived" in view.reason:
                # One copy of a forked site need not know the tasks of the other. And a peer that
                # lost a short-lived task after accepting it cannot be asked again.
                is_fooled = self._world.is_forked(view.peer) and label[0] == "w"
                had_lost = self._world.site_of(view.peer).restores > 0
                self.check(is_fooled or (had_lost and work.order.lives_ms is not None), words)
            case _:
                self.check(False, words)

    def _completed_is_done(self, site: Site, entries: list[stored.Written]) -> None:
        by_author: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        for entry in entries:
            by_author[entry.author][entry.text] += 1
        for task_id in stored.sent(site):
            seen = stored.view(site, task_id)
            label = self._labels.get(task_id)
            if label is None or self._world.is_forked(seen.peer):
                continue
            doer = self._world.site_of(seen.peer)
            done = by_author[doer.agent_keys[seen.agent].public_key]
            for number in range(self.jobs[label].appends):
                text = f"{label}/{number}"
                may_be_lost = self.redone[doer.index][text] > 0
                if seen.state is TaskState.COMPLETED:
                    self.check(
                        done[text] >= 1 or may_be_lost, f"{text} is reported done, and is not"
                    )
                else:
                    self.check(
                        not done[text] or doer.restores + site.restores > 0,
                        f"{text} was done and reported as {seen.state}: {seen.reason}",
                    )

    def _notes_are_kept(self, site: Site, entries: list[stored.Written]) -> None:
        times = Counter(entry.text for entry in entries if entry.author == site.me)
        for text, writer in self.notes.items():
            if writer is site:
                lost = self.redone[site.index][text]
                self.check(times[text] >= 1 or lost > 0, f"{text} of {site.name} is lost")
                self.check(times[text] <= 1 + lost, f"{text} of {site.name} is there twice")

    def _forked_author_is_frozen(self, honest: list[Site]) -> None:
        forked_site = self._world.forked_site
        assert forked_site is not None
        keys = set(forked_site.keys())
        frozen = [
            [fact for fact in stored.logs(site) if fact[1] in keys and fact[6] is not None]
            for site in honest
        ]
        self.check(bool(frozen[0]), "nobody noticed the forked author")
        self.check(all(facts == frozen[0] for facts in frozen), "frozen at different places")
