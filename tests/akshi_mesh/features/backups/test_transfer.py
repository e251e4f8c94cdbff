"""A copy's timeouts allow for the slowest link."""

from contextlib import ExitStack
from unittest.mock import AsyncMock, Mock, patch

import trio
import trio.testing

from akshi_mesh.features.backups import transfer
from tests.akshi_mesh.features.backups.sealed_parts import offers_of, part_maker

BYTES_PER_S = 700  # what remains of 8 kbit/s after headers and loss


async def test_copy_crosses_a_link_of_8_kbit_per_second(tmp_path, autojump_clock, nursery):
    async def slow_receive(size):
        await trio.sleep(1)
        return await far.receive_some(min(size, BYTES_PER_S))

    async def hold():
        await far.send_all(bytes(8))
        data = await transfer.receive_exactly(Mock(receive_some=slow_receive), part.size_bytes)
        assert data == part.path.read_bytes()
        await far.send_all(transfer.machine_id())

    near, far = trio.testing.memory_stream_pair()
    part = part_maker(tmp_path)(transfer.CHUNK_BYTES)
    node = Mock()
    node.links.streams.open = AsyncMock(return_value=near)
    nursery.start_soon(hold)
    # The mock clock would jump while a thread reads the file.
    inline = AsyncMock(side_effect=lambda work, *arguments: work(*arguments))
    with ExitStack() as stack, patch.object(trio.to_thread, "run_sync", inline):
        copy = transfer.OutgoingCopy(stack, [(offers_of([part])[0], part.path)])
        assert await copy.send_to(node, b"peer")
    assert autojump_clock.current_time() > transfer.IDLE_TIMEOUT_S
