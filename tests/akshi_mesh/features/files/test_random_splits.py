"""In random meshes with former writers, each node can open a file, or reports that it lacks it.

The deterministic simulation has no streams, and so no file transfer. These are whole nodes in one
process, and the oracle is the bytes in their folders.
"""

import os
import random
import re
from functools import cache
from itertools import pairwise

import pytest

from akshi_mesh.features.trust import operations as trust
from sandbox.runtimes.scan import scan
from tests.akshi_mesh.features.files.linked_nodes import ON_DEMAND, falls_silent, nodes, until

pytestmark = pytest.mark.slow("sim")

SCAN_ONCE = cache(scan)
SITES = ("top", "middle", "bottom")


@pytest.fixture(autouse=True)
def quick_nodes(monkeypatch):
    monkeypatch.setattr("bench.local_node.scan", SCAN_ONCE)
    monkeypatch.setattr(os, "fsync", os.fstat)
    # The laptop is gone for good, so look at what the sites report once they stop expecting it.
    monkeypatch.setattr("akshi_mesh.features.files.transfer.gaps.ON_ITS_WAY_MS", -1)


def on_disk(site):
    return {path.read_bytes() for path in site.on_disk() if path.parent.name != "incoming"}


def reported(site, peer, writer):
    """Return the number of files that `site` says it lacks, or None while it still fetches."""
    if site.pending(peer).get("to_fetch"):
        return None
    gaps = site.node.files.gaps_with(peer.key)
    unlisted = sum(int(re.search(r"lacks (\d+) file", gap["text"])[1]) for gap in gaps)
    # A site that still trusts the writer expects the files that the writer has listed.
    return unlisted + site.pending(writer).get("to_fetch", 0)


@pytest.mark.parametrize("seed", range(12))
async def test_node_has_each_file_that_any_node_has_and_reports_the_others(tmp_path, seed):
    rng = random.Random(seed)
    configs = dict.fromkeys(SITES, ON_DEMAND)
    async with nodes(tmp_path, laptop="", **configs) as (laptop, *sites):
        contents = [rng.randbytes(rng.randrange(1, 70_000)) for _ in range(rng.randrange(2, 7))]
        places = [await laptop.attach(content) for content in contents]
        for site in sites:
            await laptop.link(site, all_writers=False)
            for place in places:
                await until(lambda: site.row(place))  # noqa: B023 - it is awaited at once
                if rng.random() < 0.3:
                    await site.read(place)
                    await site.path(place)
        for site in rng.sample(sites, rng.randrange(1, len(sites) + 1)):
            await site.node.call(trust.remove, "laptop")

    async with nodes(tmp_path, **configs) as sites:  # the laptop is gone for good
        surviving = set().union(*map(on_disk, sites)).intersection(contents)
        for site in sites:
            site.configure(files="all")
        for parent, child in pairwise(sites):
            await child.link(parent, all_writers=rng.random() < 0.5)
        await until(lambda: all(surviving <= on_disk(site) for site in sites))
        await falls_silent(*sites)
        lost = len(contents) - len(surviving)
        for pair in pairwise(sites):
            for site, peer in (pair, reversed(pair)):
                await until(lambda: reported(site, peer, laptop) == lost)  # noqa: B023
