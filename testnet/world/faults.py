"""Inject random faults into a simulation: crashes, partitions, clock skew and revoked trust."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Self

from sync.storage.database import Durability
from testnet.world.guest import GuestStep, Job
from testnet.world.network import CALM, LinkConditions
from testnet.world.site import BOSS, WORKER, NoteRequest, Site, TaskRequest

if TYPE_CHECKING:
    from testnet.world.world import World

HOUR_MS = 3_600_000
CLOCK_ERRORS_MS = (HOUR_MS, -HOUR_MS, 200_000, -200_000)
CRASH_STEPS_MAX = 40  # Maximum number of steps between scheduling a crash and the crash itself.
# An idle process may never reach its crash step, so it is killed after this long.
IDLE_CRASH_S = 20.0
SHORT_LIFE_MS = (1_000, 60_000)
QUESTIONS_FROM_SEED = 24
READ_ONLY_FROM_SEED = 39  # earlier seeds keep their runs, on which tests rely
AFTER_FORK = "after the fork"
ALL_CRASHES = ("crash", "crash", "power", "backup")


@dataclass(frozen=True, slots=True)
class Plan:
    """The kinds and numbers of faults in one simulation.

    Attributes:
        crash_kind: Possible failures: "crash", "power" (power loss) or "backup" (restore).
        crashes, partitions, drops: How many of each fault to schedule.
        wrong_clocks: Whether clocks temporarily jump by up to an hour.
        distrusts: Whether nodes temporarily stop trusting each other.
        short_lived: Whether some tasks expire within a minute or are cancelled.
        long_lived: Whether tasks may outlive their signed expiry. See `lifetimes.py`.
        forked: Whether one node signs two conflicting journal histories.
        shares_commits: Whether commits are batched across tasks, as on a busy node.
        questions: Whether agents ask their senders for input.
        read_only: Whether one node refuses entries that all other nodes store and offer to it.
        written_back: The probability that a commit reaches the disk without an fsync.
        consumers: Whether the nodes also consume a journal. Set it through `with_consumers`.
        erasures: Whether the nodes also erase journal entries.
        records: Whether the nodes also edit and erase records.
    """

    name: str
    durability: Durability = "normal"
    crash_kind: tuple[str, ...] = ("crash",)
    crashes: int = 20
    partitions: int = 2
    drops: int = 8
    wrong_clocks: bool = False
    distrusts: bool = False
    short_lived: bool = False
    long_lived: bool = False
    forked: bool = False
    shares_commits: bool = False
    questions: bool = False
    read_only: bool = False
    written_back: float = 0.1
    works: int = 32
    notes: int = 16
    faults_s: float = 90.0
    down_s_max: float = 5.0
    consumers: bool = False
    erasures: bool = False
    records: bool = False

    @classmethod
    def of(cls, seed: int) -> Self:
        """Return the plan for `seed`. Consecutive seeds cycle through the predefined plans."""
        plans = (
            cls("crashes"),
            cls(
                "everything",
                crash_kind=ALL_CRASHES,
                wrong_clocks=True,
                distrusts=True,
                short_lived=True,
            ),
            cls("power cuts", crash_kind=("power",), written_back=0.02),
            cls("power cuts, synced", durability="power", crash_kind=("crash", "power")),
            cls("backups and clocks", crash_kind=("crash", "backup"), wrong_clocks=True),
            cls("trust and impatience", distrusts=True, short_lived=True),
        )
        return replace(
            plans[seed % len(plans)],
            questions=seed >= QUESTIONS_FROM_SEED,
            read_only=seed >= READ_ONLY_FROM_SEED,
        )

    def with_consumers(self) -> Self:
        """Add consumers and wrong clocks. Omit restores, after which entries may repeat."""
        return replace(self, consumers=True, wrong_clocks=True, crash_kind=("crash", "power"))

    @property
    def is_gentle(self) -> bool:
        """Whether the plan has no wrong clocks, lost trust, expiring tasks or data loss."""
        expires = self.short_lived or self.long_lived
        return not (self.wrong_clocks or self.distrusts or expires or self.loses_data)

    @property
    def loses_data(self) -> bool:
        """Whether a disk can revert to an earlier state under this plan."""
        return "backup" in self.crash_kind or (
            "power" in self.crash_kind and self.durability == "normal"
        )

    def __str__(self) -> str:
        return self.name


class Faults:
    """Schedules a simulation's faults and workload, using only its seeded random generator."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._dice = world.dice
        self._is_over = False

    def schedule_faults(self) -> None:
        world = self._world
        plan = self._world.plan
        world.network.conditions = LinkConditions(
            loss=self._dice.choice((0.0, 0.02, 0.15)),
            duplicate=self._dice.choice((0.0, 0.05)),
            delay_max_s=self._dice.choice((0.02, 0.3, 2.0)),
        )
        for number in range(plan.works):
            self._at_random_time(partial(self._request_task, number))
        for number in range(plan.notes):
            self._at_random_time(partial(self._request_note, number))
        for _ in range(plan.crashes):
            self._at_random_time(self._plan_crash)
        for _ in range(plan.partitions):
            self._at_random_time(self._partition)
        for _ in range(plan.drops):
            self._at_random_time(self._drop_a_link)
            self._at_random_time(self._lose_a_worker)
        for site in world.sites:
            for _ in range(3 if "backup" in plan.crash_kind else 0):
                self._at_random_time(site.back_up)
        for _ in range(3 if plan.wrong_clocks else 0):
            self._at_random_time(self._set_wrong_clock)
        for _ in range(4 if plan.distrusts else 0):
            self._at_random_time(self._distrust)
        if plan.forked:
            world.agenda.at(plan.faults_s * self._dice.uniform(0.2, 0.6), self._fork)

    def end(self) -> None:
        """Stop injecting faults, and restore the network, the clocks and all trust entries."""
        world = self._world
        if not self._is_over and world.forked_site is not None:
            self._send_tasks_to_forked_site(world.forked_site)
        self._is_over = True
        world.network.conditions = CALM
        world.network.map.heal()
        for site in self._all_copies():
            site.steps_to_crash = None
            site.skew_ms = 0
            for other in world.sites:
                if other.me in site.once_distrusted:
                    self._trust(site, other)
        if world.plan.loses_data:
            # Force every link to reconnect. If the hello that announced a restart was dropped,
            # peers would otherwise never resend the data that the restarted node lost.
            for wire in list(world.network.wires):
                world.network.drop(wire)

    def isolate(self) -> None:
        """Put every node into a network partition of its own."""
        network = self._world.network
        network.map.island = {site.index: site.index for site in self._all_copies()}
        network.partitioned()

    # --- work -----------------------------------------------------------------------------------

    def _request_task(self, number: int) -> None:
        site = self._random_site()
        target = self._random_site()
        agent = self._dice.choice((BOSS, BOSS, WORKER))
        short_lived = self._world.plan.short_lived
        order = TaskRequest(self._random_job(f"w{number}", agent), target.me, agent)
        if short_lived and self._dice.random() < 0.2:
            order.lives_ms = self._dice.randint(*SHORT_LIFE_MS)
        if short_lived and self._dice.random() < 0.2:
            order.cancel_after_s = self._dice.uniform(0.0, 10.0)
        self._world.oracle.ordered(site, order)
        site.requests.append(order)
        self._world.submit_requests(site)

    def _random_job(self, label: str, agent: str) -> Job:
        dice = self._dice
        steps = list[GuestStep]()
        for number in range(dice.randint(1, 6)):
            verb = dice.choice(
                (
                    "append",
                    "append",
                    "gather",
                    "progress",
                    "fetch",
                    "random",
                    "read",
                    "send",
                    "send",
                    "wait",
                )
            )
            if verb == "send" and agent == BOSS:
                target = f"{self._random_site().did}/{WORKER}"
                steps += [GuestStep("random")] * dice.randrange(2)
                steps.append(
                    GuestStep("send", target, self._random_job(f"{label}.{number}", WORKER))
                )
            elif verb != "send":
                steps.append(GuestStep(verb))
            if self._world.plan.questions and dice.random() < 0.25:
                steps.append(GuestStep("ask"))
        if agent == BOSS and dice.random() < 0.8:
            steps.append(GuestStep("wait"))
        steps.append(GuestStep("append"))
        if dice.random() < 0.05:
            steps.append(GuestStep("fail"))
        return Job(label, tuple(steps))

    def _request_note(self, number: int) -> None:
        site = self._random_site()
        site.requests.append(NoteRequest(f"note {number} of {site.name}"))
        self._world.submit_requests(site)

    # --- faults ---------------------------------------------------------------------------------

    def _plan_crash(self) -> None:
        site = self._random_site()
        if site is self._world.forked_site or site.steps_to_crash is not None:
            return
        # An empty name matches any crash point. The others target short, critical windows that a
        # uniformly random crash would rarely hit.
        site.crash_point = self._dice.choice(
            ("", "a host call", "speech", "of a result", "outside")
        )
        site.steps_to_crash = self._dice.randrange(12 if site.crash_point else CRASH_STEPS_MAX)
        site.crash_kind = self._dice.choice(self._world.plan.crash_kind)

        def crash_if_idle() -> None:
            if site.steps_to_crash is not None:
                self._world.kill(site, "died idle")

        self._world.agenda.after(IDLE_CRASH_S, crash_if_idle)

    def _partition(self) -> None:
        network = self._world.network
        network.map.split(len(self._world.sites), self._dice)
        self._world.trace.note("world", f"splits {network.map.island}")
        network.partitioned()
        self._world.agenda.after(self._dice.uniform(2.0, 50.0), self._heal)

    def _heal(self) -> None:
        if not self._is_over:
            self._world.network.map.heal()

    def _drop_a_link(self) -> None:
        if self._world.network.wires:
            self._world.network.drop(self._dice.choice(self._world.network.wires))

    def _lose_a_worker(self) -> None:
        process = self._random_site().process
        if process is not None and process.attempts:
            task_id = self._dice.choice(list(process.attempts))
            self._world.on(process, "loses a worker", lambda: process.lose_worker(task_id))

    def _set_wrong_clock(self) -> None:
        site = self._random_site()
        site.skew_ms = self._dice.choice(CLOCK_ERRORS_MS)
        self._world.trace.note(site.name, f"has a clock {site.skew_ms / 1000:+.0f} s off")

        def back() -> None:
            site.skew_ms = 0

        self._world.agenda.after(self._dice.uniform(5.0, 60.0), back)

    def _distrust(self) -> None:
        site = self._random_site()
        other = self._random_site()
        if site is other or other.me not in site.trusted:
            return
        del site.trusted[other.me]
        site.once_distrusted.add(other.me)
        process = site.process
        if process is not None:
            what = f"trusts {other.name} no more"
            self._world.on(process, what, lambda: process.distrust(other.me))
        self._world.agenda.after(self._dice.uniform(3.0, 40.0), lambda: self._trust(site, other))

    def _trust(self, site: Site, other: Site) -> None:
        if other.me in site.trusted:
            return
        site.trusted[other.me] = None
        process = site.process
        if process is not None:
            what = f"trusts {other.name} again"
            self._world.on(process, what, lambda: process.trust(other.me))

    def _fork(self) -> None:
        """Clone a simulated node: two copies run with the same key, and each peer sees only one."""
        world = self._world
        site = world.sites[0]
        process = site.process
        if process is None:
            world.agenda.after(1.0, self._fork)
            return
        site.steps_to_crash = None
        forked_copy = Site(site.index, world.seed, site.durability, name=f"{site.name}b")
        world.fork_site(site, forked_copy, process)

    def _send_tasks_to_forked_site(self, forked_site: Site) -> None:
        """Send the cloned node a task from every other node, to check that tasks still work."""
        for site in self._world.sites:
            if site is not forked_site:
                job = Job(f"{AFTER_FORK} {site.index}", (GuestStep("now"), GuestStep("append")))
                order = TaskRequest(job, forked_site.me, WORKER)
                self._world.oracle.ordered(site, order)
                site.requests.append(order)
                self._world.submit_requests(site)

    # --- randomness -----------------------------------------------------------------------------

    def _at_random_time(self, action: Callable[[], None]) -> None:
        at_s = self._dice.uniform(2.0, self._world.plan.faults_s)
        self._world.agenda.at(at_s, action)

    def _random_site(self) -> Site:
        return self._dice.choice(self._world.sites)

    def _all_copies(self) -> list[Site]:
        forked_copy = self._world.forked_copy
        return [*self._world.sites, *([forked_copy] if forked_copy is not None else [])]
