"""The simulated world: sites, network and time, all determined by one seed."""

import hashlib
import heapq
import json
import random
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count

from sync.clock import Moment
from sync.errors import SubmitRefused
from sync.journal.tables.arrival_marks import note_restore
from sync.records.schema import RECORDS_SCHEMA
from sync.tasks.events import TaskLimits
from sync.tasks.messages import text_parts
from sync.tasks.questions import NewReply
from sync.tasks.sender import NewTask as TaskOrder
from testnet.world import stored
from testnet.world.eraser import SimulatedErasures
from testnet.world.faults import Faults, Plan
from testnet.world.guest import text_of
from testnet.world.network import Network
from testnet.world.oracle import Oracle, PromiseBroken
from testnet.world.process import Process
from testnet.world.records import SimulatedRecords
from testnet.world.site import (
    NEWS,
    NOTES,
    ORDERS,
    READINGS,
    SECRETS,
    Crashed,
    NoteRequest,
    Site,
    TaskRequest,
)

EPOCH_MS = 1_800_000_000_000  # the wall clock at the start; any fixed time works
LINES_KEPT = 4_000  # Older trace lines only contribute to the digest.
EPOCH_BYTES = 16
# All work must finish within this fault-free period, unless it is delayed by clock skew.
CALM_S = 240.0
# The two copies of a forked node do not know each other's tasks, so an agent's question may go
# unanswered until it times out after two minutes. Such waits can follow one another.
FORKED_CALM_S = 720.0
POLL_S = 10.0  # How often to check whether all work has finished.
OFFLINE_S = 4_200.0  # Long enough for envelopes that were dated an hour ahead to become valid.
OFFLINE_PHASES = 2
RETRY_S = 3.0  # Maximum delay before a simulated user retries.


@dataclass(frozen=True, slots=True)
class RunReport:
    """Statistics of a finished simulation. `digest` is a hash of its whole trace."""

    seed: int
    nodes: int
    plan: str
    steps: int
    seconds: float
    works: int
    notes: int
    crashes: int
    losses: int
    messages: int
    lost: int
    entries: int
    digest: str


class World:
    """One deterministic simulation of a mesh. Call `run` once. Instances share no state."""

    task_limits = TaskLimits(result_grace_ms=600_000)
    reply_s_max = RETRY_S  # how long a user takes to reply to a question

    def __init__(self, seed: int, *, nodes: int = 5, plan: Plan | None = None) -> None:
        self.seed = seed
        self.dice = random.Random(seed)  # noqa: S311 - runs must be reproducible
        self.plan = Plan.of(seed) if plan is None else plan
        self.agenda = Agenda()
        self.trace = RunTrace()
        self.network = Network(self.agenda, self.dice, self.on, self._find)
        self.oracle = Oracle(self)
        self.crashes = 0
        self.forked_site: Site | None = None
        self.forked_copy: Site | None = None
        self.sites = [Site(number, seed, self.plan.durability) for number in range(nodes)]
        for site in self.sites:
            site.configure_agents(self.sites)
            self._connect_disk(site)
            if self.plan.read_only:
                site.journals += (NEWS,)
            if self.plan.erasures:
                site.journals += (SECRETS,)
            if self.plan.records:
                site.journals += (ORDERS,)
                site.disk.create(RECORDS_SCHEMA)
                site.disk.settle()
            if self.plan.consumers:
                site.journals += (READINGS,)
                site.base = self.sites[0].me
        if self.plan.read_only and nodes > 1:
            self.sites[0].reader = self.sites[-1].me
        self._by_key = {site.me: site for site in self.sites}
        self.faults = Faults(self)
        self.erasures = SimulatedErasures(self.sites)
        self.records = SimulatedRecords(self)

    def run(self) -> RunReport:
        """Inject faults, let the mesh recover, and check all invariants.

        Raises:
            PromiseBroken: An invariant was violated.
        """
        for site in self.sites:
            self.agenda.at(self.dice.uniform(0.0, 1.0), partial(self.boot, site))
        self.faults.schedule_faults()
        self._until(self.plan.faults_s)
        self.faults.end()
        # After mild faults, the mesh must recover without a long wait or forced reconnections.
        offline_phases = 0 if self.plan.is_gentle else OFFLINE_PHASES
        calm_s = FORKED_CALM_S if self.plan.forked else CALM_S
        for phase in range(offline_phases + 1):
            until_s = self.agenda.now_s + calm_s
            while self.agenda.now_s < until_s:
                self._until(self.agenda.now_s + POLL_S)
                if not self.oracle.unsettled():
                    self.oracle.check_final_state()
                    return self._report()
            if phase < offline_phases:
                self._stay_offline()
        raise PromiseBroken(f"the mesh did not settle: {self.oracle.unsettled()}")

    def on(self, process: Process, what: str, action: Callable[[], None]) -> None:
        """Run `action` as one event in `process`, traced as `what`, unless the process has died."""
        site = process.site
        if site.process is not process:
            return
        self.trace.now_s = self.agenda.now_s
        if what:
            self.trace.note(site.name, what)
        try:
            action()
        except Crashed as crashed:
            self.kill(site, f"died {crashed}")
            return
        self.trace.steps += 1
        process.rearm()
        self.oracle.after_step(process)

    # --- boot and crash -------------------------------------------------------------------------

    def boot(self, site: Site, *, epoch: bytes | None = None) -> None:
        if site.process is not None:
            return
        self.trace.now_s = self.agenda.now_s
        site.epochs += 1
        process = self.new_process(site, epoch or self.dice.randbytes(EPOCH_BYTES))
        site.process = process
        self.on(process, f"starts, run {process.epoch.hex()[:4]}", process.begin)
        self.submit_requests(site)

    def new_process(self, site: Site, epoch: bytes) -> Process:
        return Process(self, site, epoch)

    def kill(self, site: Site, why: str) -> None:
        """Kill a simulated node's process, and schedule its restart.

        `site.crash_kind` determines which data is lost.
        """
        process = site.process
        if process is None:
            return
        self.trace.now_s = self.agenda.now_s
        how = site.crash_kind or "crash"
        site.steps_to_crash = None
        self.trace.note(site.name, f"{why}, by {how}")
        self.crashes += 1
        site.process = None
        self.network.gone(process, silently=how != "crash")
        if how != "crash":
            before = self.oracle.before_loss(site)
            site.disk.cut_power()
            is_restored = how == "backup" and bool(site.backups)
            if is_restored:
                site.disk.restore(self.dice.choice(site.backups))
                with site.disk.transaction():
                    note_restore(site.disk, process.now().wall_ms)
                site.disk.settle()
            self.oracle.after_loss(site, before, is_restored=is_restored)
        self.oracle.audit(site)
        self.agenda.after(self.dice.uniform(0.05, self.plan.down_s_max), lambda: self.boot(site))

    def _connect_disk(self, site: Site) -> None:
        def point(where: str) -> None:
            if site.process is not None:
                site.process.point(where)

        site.disk.point = point
        site.disk.is_written_back = lambda: self.dice.random() < self.plan.written_back

    # --- users ----------------------------------------------------------------------------------

    def submit_requests(self, site: Site) -> None:
        """Schedule the submission of the user requests that the node has not confirmed yet."""
        process = site.process
        if process is None or not site.requests:
            return

        def ask() -> None:
            for request in list(site.requests):
                if isinstance(request, TaskRequest):
                    self._submit(process, request)
                else:
                    self._write(process, request)
                site.requests.remove(request)

        pause_s = self.dice.uniform(0.0, RETRY_S)
        self.agenda.after(pause_s, lambda: self.on(process, "is asked by its person", ask))

    def _submit(self, process: Process, order: TaskRequest) -> None:
        now = process.now()
        label = order.job.label
        wanted = TaskOrder(
            peer=order.peer,
            agent=order.agent,
            parts=text_parts(json.dumps({**order.job.to_json(), "drawn": ""})),
            message_id=label,
            expires_ms=None if order.lives_ms is None else now.wall_ms + order.lives_ms,
            extends_to_ms=now.wall_ms + self.task_limits.life_ms_max if self.plan.long_lived else 0,
        )
        mesh = process.mesh
        try:
            with mesh.transaction():
                task_id, effects = mesh.tasks.submit(wanted, now)
                mesh.after_commit(effects)
        except SubmitRefused as refused:
            self.trace.note(process.site.name, f"does not take {label}: {refused}")
            self.oracle.refused_jobs.add(label)
            return
        process.site.disk.flush()  # The real API also syncs before it responds.
        self.trace.note(process.site.name, f"takes {label} as task {task_id.hex()[:8]}")
        self.oracle.taken(process.site, order, task_id)
        if order.cancel_after_s is not None:
            self.oracle.works[label].cancelled = True
            self.agenda.after(order.cancel_after_s, lambda: self._cancel(process.site, task_id))

    def _cancel(self, site: Site, task_id: bytes) -> None:
        process = site.process
        if process is None or task_id not in stored.sent(site):
            return

        def cancel() -> None:
            with process.mesh.transaction():
                process.mesh.after_commit(process.mesh.tasks.cancel(task_id, process.now()))

        self.on(process, f"cancels {task_id.hex()[:8]}", cancel)

    def reply_later(self, process: Process, task_id: bytes) -> None:
        """If the task has an open question, schedule a simulated user's reply with random text."""

        def reply() -> None:
            question = process.tables.questions.open(task_id)
            if question is None:
                return
            text = f"{text_of(question.message)}!{self.dice.randrange(1 << 30)}"
            order = NewReply(task_id, text_parts(text), text[-100:], question.id)
            self.oracle.replied(task_id, text)
            with suppress(SubmitRefused), process.mesh.transaction():  # the task has ended
                process.mesh.after_commit(process.mesh.tasks.reply(order, process.now()))

        if self.plan.questions and process.tables.questions.open(task_id):
            what = f"replies to {task_id.hex()[:8]}"
            self.agenda.after(
                self.dice.uniform(0.0, self.reply_s_max), lambda: self.on(process, what, reply)
            )

    def _write(self, process: Process, note: NoteRequest) -> None:
        site = process.site
        now = process.now()
        mesh = process.mesh
        if not stored.effects(site)[note.text]:
            with mesh.transaction():
                for journal in (NOTES, NEWS) if NEWS in site.journals else (NOTES,):
                    mesh.journals.append(
                        journal, site.me, tag="note", text=note.text, originator=site.did, now=now
                    )
                mesh.after_commit(mesh.journals.flush(now))
        site.disk.flush()
        self.oracle.notes[note.text] = site

    def fork_site(self, site: Site, forked_copy: Site, process: Process) -> None:
        """Boot `forked_copy` as a clone of `site`, and make their journals conflict."""
        forked_copy.configure_agents(self.sites)
        forked_copy.journals = site.journals
        forked_copy.reader = site.reader
        forked_copy.disk.restore(site.disk.image())
        forked_copy.disk.settle()
        self._connect_disk(forked_copy)
        self.forked_site = site
        self.forked_copy = forked_copy
        self.trace.note(site.name, "goes on twice")
        for wire in list(self.network.wires):
            if process in (wire.dialler, wire.other) and self.sees_forked_copy(
                wire.far(process).site
            ):
                self.network.drop(wire)
        self.boot(forked_copy, epoch=process.epoch)
        for replica in (site, forked_copy):
            # Write immediately. A copy that had already received the other's entry would append
            # after it, and there would be no conflict.
            writer = replica.process
            assert writer is not None, "both copies must be running"
            note = NoteRequest(f"only {replica.name} says so")
            self.on(writer, "contradicts itself", partial(self._write, writer, note))

    # --- site lookup ----------------------------------------------------------------------------

    def site_of(self, key: bytes) -> Site:
        return self._by_key[key]

    def is_forked(self, key: bytes) -> bool:
        return self.forked_site is not None and key in set(self.forked_site.keys())

    def _find(self, process: Process, peer: bytes) -> Site:
        """Return the simulated machine that `process` reaches by dialing `peer`.

        If `peer` has been cloned, this can be either copy.
        """
        site = self._by_key[peer]
        if (
            site is self.forked_site
            and self.forked_copy is not None
            and self.sees_forked_copy(process.site)
        ):
            return self.forked_copy
        return site

    def sees_forked_copy(self, site: Site) -> bool:
        return site.index % 2 == 1

    # --- time -----------------------------------------------------------------------------------

    def _until(self, until_s: float) -> None:
        while self.agenda.next_s <= until_s:
            self.agenda.step()
        self.agenda.now_s = until_s

    def _stay_offline(self) -> None:
        """Disconnect all simulated nodes for `OFFLINE_S` of simulated time, then reconnect them."""
        self.trace.note("world", "sleeps")
        self.faults.isolate()
        self._until(self.agenda.now_s + OFFLINE_S)
        self.faults.end()

    def _report(self) -> RunReport:
        return RunReport(
            seed=self.seed,
            nodes=len(self.sites),
            plan=str(self.plan),
            steps=self.trace.steps,
            seconds=round(self.agenda.now_s, 1),
            works=len(self.oracle.works),
            notes=len(self.oracle.notes),
            crashes=self.crashes,
            losses=sum(site.losses for site in self.sites),
            messages=self.network.carried,
            lost=self.network.lost,
            entries=len(list(stored.entries(self.sites[0]))),
            digest=self.trace.digest,
        )


class Agenda:
    """A queue of scheduled actions, ordered by time.

    Actions for the same time run in the order in which they were scheduled, so a seed determines
    everything, and a run can be repeated exactly.
    """

    def __init__(self) -> None:
        self.now_s = 0.0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()

    @property
    def next_s(self) -> float:
        return self._heap[0][0] if self._heap else float("inf")

    def moment(self) -> Moment:
        return Moment(mono_s=self.now_s, wall_ms=EPOCH_MS + int(self.now_s * 1000))

    def at(self, when_s: float, action: Callable[[], None]) -> None:
        """Schedule `action`; a time in the past means as soon as possible."""
        heapq.heappush(self._heap, (max(when_s, self.now_s), next(self._order), action))

    def after(self, pause_s: float, action: Callable[[], None]) -> None:
        self.at(self.now_s + pause_s, action)

    def step(self) -> bool:
        """Run the next action; return False if there is none."""
        if not self._heap:
            return False
        self.now_s, _, action = heapq.heappop(self._heap)
        action()
        return True


class RunTrace:
    """The log lines of a run. Runs with the same seed have the same lines and the same `digest`."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.steps = 0
        self.lines: deque[str] = deque(maxlen=LINES_KEPT)
        self._hash = hashlib.sha256()

    def note(self, who: str, what: str) -> None:
        line = f"{self.now_s:10.3f}  {who:<7} {what}"
        self.lines.append(line)
        self._hash.update(line.encode())

    @property
    def digest(self) -> str:
        return self._hash.hexdigest()[:16]

    def last(self, count: int, *, about: str = "") -> list[str]:
        """Return the last lines that contain `about`."""
        found = [line for line in self.lines if about in line]
        return found[-count:] if count else []
