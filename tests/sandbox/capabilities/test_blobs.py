"""A task reads and writes its blobs in chunks, and is charged for the event loop's time."""

import json
from unittest.mock import AsyncMock, Mock

from sandbox.capabilities.blobs import CALL_MS, ORIGIN, UseBlob

CID = "bafkrei" + "a" * 52


def request(method, path, **more):
    return UseBlob.read({"url": ORIGIN.decode() + path, "method": method, **more})


def test_read_names_a_blob_and_write_names_a_size():
    assert request("GET", f"{CID}/3") == UseBlob(cid=CID, size=0, offset=3, data=b"")
    assert request("PUT", "9/3", body="a") == UseBlob(cid="", size=9, offset=3, data=b"a")


async def test_writing_a_chunk_is_charged():
    context = Mock(**{"ports.blobs.write": AsyncMock(return_value="stored")})
    response = await request("PUT", "1/0", body="a").perform(context, "")
    assert json.loads(response)["body"] == "stored"
    context.charge.assert_called_once_with(CALL_MS)
