"""``python -m testnet``: `sim` runs the simulator. Other commands match `akshi-node testnet`."""

import argparse
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict, replace

from testnet.world.cleanups.world import CleanupWorld
from testnet.world.faults import Plan
from testnet.world.keep.world import KeepWorld
from testnet.world.lifetimes import LifetimeWorld
from testnet.world.oracle import PromiseBroken
from testnet.world.restores import RestoreWorld
from testnet.world.splits.world import SplitWorld
from testnet.world.trees.world import NODES_MIN, TreeWorld
from testnet.world.world import World

EXIT_VIOLATION = 5
LINES = 60


def main() -> int:
    """Run the given command, and return the exit code."""
    if sys.argv[1:2] == ["sim"]:
        return simulate(sys.argv[2:])
    from testnet.commands import app

    app(prog_name="testnet")
    return 0


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m testnet sim")
    parser.add_argument(
        "--seed", type=int, default=0, help="random seed that determines the whole run"
    )
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument(
        "--seeds",
        type=int,
        default=1,
        help="number of consecutive seeds to run, starting at --seed",
    )
    journals = parser.add_mutually_exclusive_group()
    journals.add_argument(
        "--consumers", action="store_true", help="add consumers, retention and all-writers links"
    )
    journals.add_argument("--erasures", action="store_true", help="erase journal entries")
    journals.add_argument("--records", action="store_true", help="edit and erase records")
    journals.add_argument(
        "--splits", action="store_true", help="revoke, remove and downgrade writers, and repair"
    )
    journals.add_argument(
        "--trees", action="store_true", help="steal and remove the nodes of a tree of sites"
    )
    journals.add_argument(
        "--keep", action="store_true", help="expire entries under outages and full disks"
    )
    journals.add_argument(
        "--restores", action="store_true", help="repeat keyed additions and appends after restores"
    )
    journals.add_argument(
        "--lifetimes", action="store_true", help="let tasks wait for weeks, with short days"
    )
    journals.add_argument(
        "--cleanups", action="store_true", help="let cancelled tasks clean up, and bugs pause tasks"
    )
    journals.add_argument(
        "--forked", action="store_true", help="make one node sign two conflicting journal histories"
    )
    parser.add_argument(
        "--shared", action="store_true", help="batch several tasks into each commit"
    )
    parser.add_argument(
        "--trace", type=int, default=0, metavar="N", help="print the last N trace lines"
    )
    parser.add_argument(
        "--about", default="", metavar="TEXT", help="print only trace lines that contain TEXT"
    )
    options = parser.parse_args(arguments)
    for mode in ("splits", "keep", "restores", "lifetimes", "cleanups"):
        if getattr(options, mode) and (options.shared or options.nodes < 2):
            parser.error(f"--{mode} needs at least 2 nodes, and has no tasks for --shared to batch")
    if options.trees and (options.shared or options.nodes < NODES_MIN):
        parser.error(f"--trees needs at least {NODES_MIN} nodes, and has no tasks for --shared")
    return options


def simulate(arguments: Sequence[str]) -> int:
    """Run simulations and print the results. Return 5 if an invariant was violated, else 0."""
    options = _parse(arguments)
    for seed in range(options.seed, options.seed + options.seeds):
        world = _world(seed, options)
        began_s = time.perf_counter()
        try:
            report = world.run()
        except (PromiseBroken, AssertionError) as broken:
            print("\n".join(world.trace.last(options.trace or LINES, about=options.about)))
            print(f"broken: {broken}")
            again = replay(seed, options.nodes, forked=options.forked, shared=options.shared)
            again += " --erasures" if options.erasures else ""
            again += " --records" if options.records else ""
            again += " --splits" if options.splits else ""
            again += " --trees" if options.trees else ""
            again += " --keep" if options.keep else ""
            again += " --restores" if options.restores else ""
            again += " --lifetimes" if options.lifetimes else ""
            again += " --cleanups" if options.cleanups else ""
            print(f"replay: {again}" + (" --consumers" if options.consumers else ""))
            return EXIT_VIOLATION
        if options.trace:
            print("\n".join(world.trace.last(options.trace, about=options.about)))
        counting = SplitWorld | KeepWorld | RestoreWorld | LifetimeWorld | CleanupWorld
        counts = world.counts if isinstance(world, counting) else {}
        facts = " ".join(f"{name}={value}" for name, value in {**asdict(report), **counts}.items())
        print(f"kept: {facts} took={time.perf_counter() - began_s:.2f}s")
    return 0


def _world(seed: int, options: argparse.Namespace) -> World:
    if options.splits:
        return SplitWorld(seed, nodes=options.nodes)
    if options.trees:
        return TreeWorld(seed, nodes=options.nodes)
    if options.keep:
        return KeepWorld(seed, nodes=options.nodes)
    if options.restores:
        return RestoreWorld(seed, nodes=options.nodes)
    if options.lifetimes:
        return LifetimeWorld(seed, nodes=options.nodes)
    if options.cleanups:
        return CleanupWorld(seed, nodes=options.nodes)
    plan = replace(Plan.of(seed), forked=options.forked, shares_commits=options.shared)
    plan = replace(plan, erasures=options.erasures, records=options.records)
    return World(
        seed, nodes=options.nodes, plan=plan.with_consumers() if options.consumers else plan
    )


def replay(seed: int, nodes: int, *, forked: bool = False, shared: bool = False) -> str:
    """Return the shell command that reproduces a simulation."""
    command = f"python -m testnet sim --seed {seed} --nodes {nodes}"
    if forked:
        command += " --forked"
    if shared:
        command += " --shared"
    return command


if __name__ == "__main__":
    sys.exit(main())
