"""How `open` waits while the node fetches a file, on virtual time."""

import hashlib
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.api.connection import LocalNode
from akshi_mesh.api.server import Api
from akshi_mesh.client import AsyncClient, FileNotAvailable, downloads
from akshi_mesh.features.files.operations import operations

SHA256 = hashlib.sha256(bytes(20)).hexdigest()
FILE = {"name": "a", "media_type": "a/b", "size_bytes": 20, "sha256": SHA256}
ENTRY = {"journal": "j", "place": f"{'0' * 32}:0", "files": [FILE]}


class SlowFiles:
    """Fetches one byte per second, up to `stalls_at`."""

    def __init__(self, stalls_at):
        self.now_s = 0.0
        self.stalls_at = stalls_at
        self.file = SimpleNamespace(**FILE)
        self.aclose = trio.lowlevel.checkpoint

    def fetched_bytes(self, *_):
        return int(self.now_s) if self.now_s <= self.stalls_at else 0

    async def open(self, *_, wait_s, **__):
        self.now_s += wait_s
        if self.fetched_bytes() < 20:
            raise FileNotAvailable("not yet")
        return self

    async def read(self):
        return bytes(20)


@pytest.mark.parametrize("stalls_at", [20, 7])
async def test_open_waits_only_while_the_fetch_advances(nursery, monkeypatch, stalls_at):
    files = SlowFiles(stalls_at)
    monkeypatch.setattr(downloads, "time", SimpleNamespace(monotonic=lambda: files.now_s))
    bound = [(operation, files) for operation in operations]
    api = Api(bound, token="t", version="0", ended=print, damaged=print)
    seen = []
    with tempfile.TemporaryDirectory() as folder:
        await nursery.start(api.run, Path(folder, "s"))
        with closing(AsyncClient(LocalNode(Path(folder, "s")), token="t", patience_s=0)) as node:
            opening = node.open(ENTRY, wait_s=3, on_progress=seen.append)
            if stalls_at == 20:
                assert await (await opening).read() == bytes(20)
            else:
                with pytest.raises(FileNotAvailable):
                    await opening
                assert files.now_s == 10
    assert seen[:7] == [("a", "fetch", done, 20) for done in range(1, 8)]
    assert [step.done_bytes for step in seen] == sorted(step.done_bytes for step in seen)
