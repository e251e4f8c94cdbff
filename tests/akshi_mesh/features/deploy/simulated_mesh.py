"""A simulated mesh for rollouts."""

from dataclasses import dataclass, field

from akshi_mesh.features.deploy.messages import DeployReport, OrderState
from akshi_mesh.features.deploy.rollout import AgentRelease, ReleaseState, Rollout


@dataclass
class Mesh:
    """A sender and its target nodes. Versions that start with `bad` fail to run."""

    count: int
    rollout: Rollout = field(default_factory=lambda: Rollout("clerk"))
    runs: dict = field(default_factory=dict)
    away: set = field(default_factory=set)
    asking: set = field(default_factory=set)  # waiting for their owner's approval
    slow: set = field(default_factory=set)
    now_ms: int = 1_000

    def __post_init__(self):
        self.peers = [bytes([number]) for number in range(self.count)]

    def deploy(self, version, to=()):
        """Deploy to the nodes `to`, or else to all nodes and their tag."""
        self.now_ms += 1_000
        number = self.rollout.next_number()
        release = AgentRelease("clerk", number, ReleaseState.TRYING, version, version.encode(), 1)
        names = dict.fromkeys(to or self.peers, "")
        changed = self.rollout.deploy(release, names, now_ms=self.now_ms)
        self.apply(changed + self.rollout.deploy_to_tags(release, [] if to else ["gpu"]))

    def roll_back(self):
        self.now_ms += 1_000
        rollout = self.rollout
        peers, tags = rollout.with_newest(rollout.targets, rollout.tags)
        self.apply(rollout.roll_back(peers, now_ms=self.now_ms) + rollout.roll_back_tags(tags))

    def apply(self, changed):
        self.rollout.apply(changed)
        while changed := self.rollout.step(
            is_there=lambda peer: peer not in self.away, is_slow=self.slow.__contains__
        ):
            self.rollout.apply(changed)

    def open(self):
        """Return the unfinished orders of the nodes that are online."""
        targets = (t for t in self.rollout.targets.values() if not t.is_finished)
        found = {t.peer: self.rollout.order_of(t) for t in targets if t.peer not in self.away}
        return {peer: order for peer, order in found.items() if order}

    def answer(self, peer):
        order = self.open()[peer]
        state = OrderState.FAILED if order.digest.startswith(b"bad") else OrderState.RUNNING
        if not order.digest:
            state = OrderState.WITHDRAWN
        elif peer in self.asking:
            state = OrderState.WAITING
        elif state == OrderState.RUNNING:
            self.runs[peer] = order.digest.decode()
        self.apply(self.rollout.reported(peer, DeployReport("clerk", order.serial, state)))

    def settle(self):
        self.apply([])
        while self.open():
            self.answer(next(iter(self.open())))
