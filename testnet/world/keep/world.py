"""Let stations write readings for a base, while `keep` removes old ones on every node."""

from collections import Counter
from collections.abc import Callable
from functools import partial

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.journal.tables import TABLES as JOURNAL_TABLES
from sync.errors import StoreFull
from sync.keep import Keep
from testnet.world.faults import Plan
from testnet.world.keep.node import TrimmingProcess
from testnet.world.keep.oracle import KeepOracle
from testnet.world.oracle import PromiseBroken
from testnet.world.process import Process
from testnet.world.site import READINGS, Site
from testnet.world.world import CALM_S, POLL_S, RunReport, World

# It has no restores, because a restore may lose confirmed entries.
PLAN = Plan(
    "keep",
    crash_kind=("crash", "power"),
    crashes=6,
    drops=3,
    wrong_clocks=True,
    written_back=0.02,
    works=0,
    notes=0,
    faults_s=240.0,
    down_s_max=60.0,
)
STATION_KEEP = Keep(age_ms=15_000)  # shorter than most outages
BASE_KEEPS = (Keep(age_ms=10_000), Keep(age_ms=90_000))
MEETING_S = 5.0  # without faults
READINGS_PER_NODE = 30
FULL_DISKS = 3
FULL_S = (10.0, 100.0)
STATUS_S = 1.0  # between two looks at every node's `peers`
# An entry can stay an hour longer for a fast clock's date, and another until a clock has settled.
OFFLINE_PHASES = 3


class KeepWorld(World):
    """A star of equals without tasks, whose first site relays all writers. Call `run` once.

    Attributes:
        full: The machines whose disks are full.
        last_run_ms: The latest time that each machine has recorded.
        counts: How many removals, claims and failed writes the run had. "held" counts the own
            entries that stayed for more than twice their limit, and "relayed" the base's others.
    """

    def __init__(self, seed: int, *, nodes: int = 4) -> None:
        super().__init__(seed, nodes=nodes, plan=PLAN)
        self.counts: Counter[str] = Counter()
        self.full: set[Site] = set()
        self.last_run_ms: dict[Site, int] = {}
        self.is_asleep = False
        self.keep_oracle = KeepOracle(self)
        base, *stations = self.sites
        self.configs = dict.fromkeys(stations, JournalConfig(READINGS, keep=STATION_KEEP))
        self.configs[base] = JournalConfig(READINGS, keep=self.dice.choice(BASE_KEEPS))
        for site in self.sites:
            site.journals = (READINGS,)
            site.base = base.me
            site.disk.create(JOURNAL_TABLES)
            site.disk.settle()
        for station in stations:
            station.trusted = {base.me: None}

    def age_s(self, site: Site) -> float:
        keep = self.configs[site].keep
        assert keep is not None
        return keep.age_ms / 1_000

    def run(self) -> RunReport:
        """Raise PromiseBroken if a rule of `KeepOracle` is violated, or an entry never expires."""
        for site in self.sites:
            self.agenda.at(self.dice.uniform(0.0, 1.0), partial(self.boot, site))
        # The base can only hold entries for the stations that it has met.
        self._until(MEETING_S)
        for site in self.sites:
            site.disk.settle()
            for _ in range(READINGS_PER_NODE):
                self._at_random_time(partial(self._write_reading, site))
        for _ in range(FULL_DISKS):
            self._at_random_time(self._fill_a_disk)
        self.faults.schedule_faults()
        self._watch(self.plan.faults_s)
        self.faults.end()
        self.full.clear()
        self.counts["readings"] = self.keep_oracle.readings
        for _ in range(OFFLINE_PHASES + 1):
            for _ in range(int(CALM_S / POLL_S)):
                self._watch(POLL_S)
                if not self._unsettled():
                    return self._report()
            problem = self._unsettled()
            self.is_asleep = True
            self._stay_offline()
            self.is_asleep = False
        raise PromiseBroken(f"the mesh did not settle: {problem}")

    def _unsettled(self) -> str:
        for site in self.sites:
            for peer in site.trusted:
                if not self._says_up_to_date(site, peer):
                    return f"{site.name} is not up to date with {self.site_of(peer).name}"
        return self.keep_oracle.remaining()

    def _watch(self, duration_s: float) -> None:
        """Let time pass, and check each "up to date" that a user would see meanwhile."""
        for _ in range(int(duration_s / STATUS_S)):
            self._until(self.agenda.now_s + STATUS_S)
            for site in self.sites:
                for peer in site.trusted:
                    if self._says_up_to_date(site, peer):
                        self.keep_oracle.check_up_to_date(site, self.site_of(peer))

    def _says_up_to_date(self, site: Site, peer: bytes) -> bool:
        return isinstance(site.process, TrimmingProcess) and site.process.says_up_to_date(peer)

    # --- work and faults ------------------------------------------------------------------------

    def _at_random_time(self, action: Callable[[], None]) -> None:
        self.agenda.at(self.dice.uniform(2.0, self.plan.faults_s), action)

    def _write_reading(self, site: Site) -> None:
        if isinstance(site.process, TrimmingProcess):
            self.on(site.process, "writes a reading", site.process.write)

    def _fill_a_disk(self) -> None:
        site = self.dice.choice(self.sites)
        self.trace.note(site.name, "has a full disk")
        self.full.add(site)
        self.agenda.after(self.dice.uniform(*FULL_S), partial(self.full.discard, site))

    # --- processes ------------------------------------------------------------------------------

    def new_process(self, site: Site, epoch: bytes) -> TrimmingProcess:
        return TrimmingProcess(self, site, epoch)

    def boot(self, site: Site, *, epoch: bytes | None = None) -> None:
        if site in self.full:  # a node that cannot write does not start
            self.agenda.after(POLL_S, partial(self.boot, site))
        else:
            super().boot(site, epoch=epoch)

    def on(self, process: Process, what: str, action: Callable[[], None]) -> None:
        def act() -> None:
            assert isinstance(process, TrimmingProcess)
            try:
                action()
            except StoreFull:
                process.note_failure()
            self.keep_oracle.observe(process.site)

        super().on(process, what, act)

    def kill(self, site: Site, why: str) -> None:
        self.keep_oracle.observe(site)
        super().kill(site, why)
        self.keep_oracle.note_restart(site)
