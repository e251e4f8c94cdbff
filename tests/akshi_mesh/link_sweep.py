"""Run varied work over varied links, in virtual time.

To sweep more seeds than the tests do, or to repeat one:

    python -m tests.akshi_mesh.link_sweep FIRST_SEED COUNT [KBIT_PER_S]
"""

import sys
from dataclasses import dataclass

import structlog
import trio
from trio.testing import MockClock

from sync.journal.messages import PolicyChanged
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape, Workload
from tests.akshi_mesh.linked_engines import running, wait_delivered

ROUTES = ("direct", "relayed", "shared")
LAN = LinkShape(100_000, 0.001)
WORK_BYTES = 150_000  # for each kind of work, from each sender
# A cut can waste one unfinished message for each lane, direction and link.
CUT_BYTES = 8 * 61_440


@dataclass
class Outcome:
    route: str
    shape: LinkShape
    cuts: int
    necessary_bytes: int
    carried_bytes: int
    elapsed_s: float
    downs: list[str]

    def check(self):
        assert self.cuts or not self.downs, self
        assert self.carried_bytes <= 1.3 * self.necessary_bytes + self.cuts * CUT_BYTES, self


async def give_work(work, sender, receiver, *, has_journal=True):
    """Give `sender` tasks and a file, and then entries in batches while those are on their way."""
    end = sender.necessary_bytes + 2 * WORK_BYTES
    while sender.necessary_bytes < end:
        sender.send_task(receiver, work.task_text())
    await sender.send_file(receiver, work.attachment(2 * WORK_BYTES))
    for _ in range(3 if has_journal else 0):
        for batch in work.batches(WORK_BYTES // 2):
            sender.append(batch)
            await trio.sleep(1)


def stop_syncing(node):
    node.mesh.journals.trees.policy.owner.may_sync = lambda *_: False
    node.mesh.handle_journal_event(PolicyChanged())


async def sweep(seed, shape=None):
    """Deliver the work of `seed` in both directions. A given `shape` is never cut."""
    work = Workload(seed)
    route = ROUTES[seed % len(ROUTES)]
    path = SlowPath(shape or work.link())
    cuts = [] if shape else work.cuts(within_s=4 * WORK_BYTES / path.shape.bytes_per_s)
    if route == "shared":  # each of the two links gets the drawn rate
        path.shape = LinkShape(2 * path.shape.kbit_per_s, path.shape.round_trip_s)
    async with running(work.keys(3)) as (ann, bob, third):
        stop_syncing(third)
        for batch in work.batches(WORK_BYTES):
            ann.append(batch)
        if route == "relayed":
            ann.dial(third, path)
            bob.dial(third, SlowPath(LAN))
            ann.links.keep(bob.me)
        else:
            ann.dial(bob, path)
        if route == "shared":
            third.dial(bob, path)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(give_work, work, ann, bob)
            await trio.sleep(0.5)  # so that the two always draw in the same order
            nursery.start_soon(give_work, work, bob, ann)
            for cut in cuts:
                await trio.sleep(cut.up_s)
                path.cut()
                await trio.sleep(cut.down_s)
                path.heal()
        if route != "direct":
            await trio.sleep(30)
            await give_work(work, third, ann if route == "relayed" else bob, has_journal=False)
        necessary_bytes = sum(node.necessary_bytes for node in (ann, bob, third))
        with trio.fail_after(120 + 1.5 * necessary_bytes / path.shape.bytes_per_s):
            await wait_delivered(ann, bob)
            await third.wait_tasks()
        elapsed_s = trio.current_time()
        await trio.sleep(70)  # late duplicates count too
        downs = ann.router.downs + bob.router.downs
        refusals = ann.router.refusals | bob.router.refusals
        assert not refusals, refusals
    return Outcome(
        route, path.shape, len(cuts), necessary_bytes, path.carried_bytes, elapsed_s, downs
    )


def main(first, count, kbit_per_s=None):
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("error"))
    shape = LinkShape(kbit_per_s, 0.6) if kbit_per_s else None
    for seed in range(first, first + count):
        outcome = trio.run(sweep, seed, shape, clock=MockClock(autojump_threshold=0))
        print(seed, f"{outcome.carried_bytes / outcome.necessary_bytes:.2f}", outcome, flush=True)
        outcome.check()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
