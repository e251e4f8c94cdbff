"""A new file that has yet to cross a hub is on its way, and only later counts as a gap."""

import pytest

from akshi_mesh.cli.peer_rows import describe_peer
from akshi_mesh.features.files.transfer import gaps
from tests.akshi_mesh.features.files.linked_nodes import falls_silent, nodes, photo, until

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize("is_overdue", [False, True])
async def test_file_that_the_hub_is_fetching_is_no_gap(tmp_path, monkeypatch, is_overdue):
    if is_overdue:
        monkeypatch.setattr(gaps, "ON_ITS_WAY_MS", -1)
    async with nodes(tmp_path, laptop="", hub="", other="") as (laptop, hub, other):
        place = await laptop.attach(photo(3 << 20))
        resume = laptop.stall(place)
        await laptop.link(hub)
        await other.link(hub)
        await until(lambda: other.row(place))
        await falls_silent(hub, other)

        state = describe_peer(other.node.node.peers.all()[0])
        assert ("1 file to fetch" in state) is not is_overdue
        assert bool(other.node.files.gaps_with(hub.key)) is is_overdue
        resume.set()
        assert await other.path(place)
