"""A fleet with a real nats-server, whose registrar deploys `clerk` to replaceable workers."""

from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from testnet.broker import configured_broker
from testnet.processes import running_nodes
from tests.akshi_mesh.features.deploy.packing import package
from tests.forks import running_fleet
from tests.promises import world

RIGHTS = "--deploy clerk --allow a2a:clerk --limit wall_clock_s=600 --limit memory_mb=256"


class WorkerFleet:
    def __init__(self, folder, fleet, stack, caps, tier):
        self.folder = folder
        self.hq = world.Node(fleet.registrar)
        self.workers = []
        self._fleet = fleet
        self._stack = stack
        self._numbers = count(1)
        self._caps = caps
        invite = f"fleet invite --tag gpu --uses 99 --cap http_fetch {RIGHTS} --tier {tier}"
        self._line = self.hq.must(*invite.split()).out

    def call(self, *arguments, **options):
        return self.hq.process.client.call(*arguments, **options)

    def add_worker(self):
        worker = world.node(self.folder, f"gpu-{next(self._numbers)}")
        self._stack.enter_context(running_nodes([worker.process], listen="off"))
        joined = worker.join(self._line, "--accept", "--name", worker.name)
        assert joined.code == 0, joined.err
        for cap in self._caps:
            worker.must("deploy", "allow", "@registrar", "--agent", "clerk", "--cap", cap)
        self.workers.append(worker)
        return worker

    def destroy(self, worker):
        worker.process.kill()
        self.workers.remove(worker)
        self.hq.must("fleet", "revoke", worker.name)

    def kill_and_restart_broker(self):
        broker = self._fleet.brokers.pop()
        broker.process.kill()
        broker.process.wait()
        again = configured_broker(Path(self._fleet.configs[0]))
        self._fleet.brokers.append(self._stack.enter_context(again))

    def deploy(self, version, source, *wants, to="@gpu", **wishes):
        file = package(self.folder, "clerk", version, *wants, source=source, **wishes)
        world.wait_until(self.lists_all_workers, "complete member list")
        self.hq.must("agents", "deploy", file, "--to", to)
        return self.versions()

    def lists_all_workers(self):
        """The registrar caches its member list for two seconds, so a new worker can be missing."""
        try:
            listed = self.call(tasks.recipients, "@gpu/clerk")["targets"].values()
        except NotFound:
            listed = ()
        return all(f"{worker.did}/clerk" in listed for worker in self.workers)

    def versions(self):
        """Wait for the rollout to end, and return the version of each worker."""
        world.wait_until(lambda: self.call(deploy.status)[0].state == "done", "end of the rollout")
        versions = {target.did: target.version for target in self.call(deploy.status)[0].targets}
        return [versions[worker.did] for worker in self.workers]

    def pool(self):
        (pool,) = self.call(node_api.status)["pools"]
        return pool


@contextmanager
def worker_fleet(size, *caps, tier=1):
    """Run `size` workers, which let a deployed agent have `caps`."""
    with world.directory() as folder, running_fleet(folder, {}) as running, ExitStack() as stack:
        fleet = WorkerFleet(folder, running, stack, caps, tier)
        for _ in range(size):
            fleet.add_worker()
        yield fleet
