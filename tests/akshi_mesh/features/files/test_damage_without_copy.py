"""A damaged file that no peer can replace is reported as damaged, not as one that is on its way."""

import pytest

from akshi_mesh.client import Damaged, FileNotAvailable
from tests.akshi_mesh.features.files.linked_nodes import nodes

pytestmark = pytest.mark.slow("processes")


async def test_later_reads_name_the_damage(tmp_path):
    async with nodes(tmp_path, ann="") as (ann,):
        place = await ann.attach(b"roof")
        with (await ann.path(place)).open("r+b") as file:
            file.write(b"w")
        with pytest.raises(Damaged):
            await ann.read(place)
        with pytest.raises(FileNotAvailable, match="its stored copy is damaged") as raised:
            await ann.read(place, wait_s=0)
        assert raised.value.hint.endswith("status")
