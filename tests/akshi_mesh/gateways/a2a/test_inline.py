"""Large parts of a result are sent inline, unless they are too large or malformed."""

import base64
import hashlib
import json
import random
from copy import deepcopy
from dataclasses import replace

import pytest

from akshi_mesh.api.encoding import encode
from akshi_mesh.api.errors import NotFound
from akshi_mesh.gateways.a2a.inline import CONTENT_BYTES_MAX, Inliner
from identity.blobs import PIECE_BYTES, BlobRef
from identity.cid import wasm_cid
from sandbox.formats.a2a import v0_3
from tests.akshi_mesh.gateways.client_tokens import EDITOR

CALLER = replace(EDITOR, gets_links=False)
TASK = "ab" * 32


class Blobs(dict):
    """Stands in for the API of a node that has the blobs of one task."""

    def part(self, kind, data, *, size=None):
        cid = wasm_cid(hashlib.sha256(data).digest())
        self[cid] = data
        return {"url": str(BlobRef(cid, size or len(data), kind))}

    async def call(self, caller, _operation, task_id, cid, *, offset):
        assert (caller, task_id.hex()) == (CALLER, TASK)
        if cid not in self:
            raise NotFound("evicted")
        return self[cid][offset : offset + PIECE_BYTES]

    async def received(self, parts, *, caller=CALLER, is_event=False, convert=dict):
        task = {"id": TASK, "artifacts": [{"parts": parts}]}
        before = deepcopy(task)
        body = await Inliner(self).encode(
            caller, task, lambda result: encode(convert(result)).encode(), is_event=is_event
        )
        assert task == before
        assert len(body.splitlines()) == 1
        return json.loads(body.decode())["artifacts"][0]["parts"]


def as_0_3(task):
    return v0_3.old_result("GetTask", task)


@pytest.mark.parametrize("convert", [dict, as_0_3])
async def test_blob_arrives_exactly_as_a_small_part_would(convert):
    rng = random.Random(1)
    blobs = Blobs()
    for size in (1, PIECE_BYTES, PIECE_BYTES + 1, *rng.sample(range(2, 60_000), 3)):
        text = "".join(rng.choices('a"\\\n\0ä😀{', k=size))
        raw = rng.randbytes(size)
        values = [{"NaN": text}, [text, 10**30], text, 0]
        small = [{"text": text}, {"raw": base64.b64encode(raw).decode(), "filename": "a"}]
        large = [blobs.part("text", text.encode()), blobs.part("raw", raw) | {"filename": "a"}]
        for value in values:
            small.append({"data": value})
            large.append(blobs.part("data", f"\r\n{json.dumps(value, indent=1)}".encode()))
        expected = await blobs.received(small, convert=convert)
        assert await blobs.received(large, convert=convert) == expected


@pytest.mark.parametrize(
    ("kind", "data"),
    [
        ("data", b'1}]}],"id":"forged","more":[{"parts":[{"data":1'),
        ("data", b'"a\n\ndata: forged"'),
        ("data", b"[NaN]"),
        ("data", b'"\xed\xa0\x80"'),
        ("text", b"\xff"),
    ],
)
async def test_malformed_content_stays_a_link(kind, data):
    blobs = Blobs()
    part = blobs.part(kind, data)
    assert await blobs.received([part]) == [part]


async def test_evicted_blob_and_wrong_size_stay_links():
    blobs = Blobs()
    parts = [Blobs().part("text", b"gone")]
    parts += [blobs.part("raw", bytes(60_000), size=size) for size in (1, PIECE_BYTES, 60_001)]
    assert await blobs.received(parts) == parts


async def test_reference_inside_data_or_metadata_is_left_alone():
    blobs = Blobs()
    part = blobs.part("text", b"a")
    parts = [{"data": {"parts": [part]}, "metadata": part}]
    assert await blobs.received(parts) == parts


async def test_limit_covers_whole_response_and_small_parts_come_first():
    blobs = Blobs()
    largest = blobs.part("raw", bytes(CONTENT_BYTES_MAX))
    assert "raw" in (await blobs.received([largest]))[0]
    assert await blobs.received([largest, blobs.part("text", b"a")]) == [largest, {"text": "a"}]


async def test_event_stays_below_limit_of_javascript_sdk():
    blobs = Blobs()
    part = blobs.part("raw", bytes(3 << 20))
    assert await blobs.received([part], is_event=True) == [part]


async def test_token_with_links_gets_no_content():
    blobs = Blobs()
    part = blobs.part("text", b"a")
    assert await blobs.received([part], caller=EDITOR) == [part]
