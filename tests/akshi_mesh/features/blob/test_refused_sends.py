"""A message with too many or too large parts is refused early, and does not affect the next."""

import json

import pytest

from akshi_mesh.cli.answers import file_parts
from akshi_mesh.errors import UsageError
from akshi_mesh.features.blob import exchange, store
from identity.blobs import uploader
from sandbox.errors import MalformedInput, PortRefused
from sandbox.formats import guest_json
from tests.akshi_mesh.features.blob.local_world import CID, NAMED, TASK, World
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@pytest.fixture
def node(monkeypatch):
    """A node whose quota holds two blobs."""
    monkeypatch.setattr(store, "ACCOUNT_BYTES_MAX", 2 * store.COUNTED_BYTES_MIN)
    return World()


@pytest.mark.parametrize(
    ("count", "size_bytes", "why"), [(10, 30_000_000, "287 MiB"), (64, 1, "at most 63 files")]
)
def test_file_parts_refuses_before_any_upload(tmp_path, count, size_bytes, why):
    with (tmp_path / "file").open("wb") as file:
        file.truncate(size_bytes)
    with pytest.raises(UsageError, match=why):
        file_parts(None, [tmp_path / "file"] * count)


async def test_refused_upload_frees_the_quota_for_the_next_message(node):
    await node.put(b"first")
    await node.put(b"second")
    with pytest.raises(PortRefused, match=r"quota_mb in \[blobs\]"):
        await node.put(b"third")
    await node.put(b"next")


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_refused_upload_never_evicts_the_blob_of_a_running_task(node, is_pinned):
    await node.hold()
    if is_pinned:
        node.store.keep(node.store.find(TASK, CID))
    await node.put(b"second")
    with pytest.raises(PortRefused):
        await node.put(b"third")
    await node.put(b"next")
    assert node.store.find(TASK, CID) is not None


async def test_refused_message_keeps_its_blob_only_until_space_is_needed(node, monkeypatch):
    monkeypatch.setattr(exchange, "NAMED_BYTES_MAX", 1)
    await node.put()
    with pytest.raises(PortRefused, match="too large"):
        node.blobs.check(uploader("editor"), NAMED)
    await node.store.sweep()
    assert node.store.find(uploader("editor"), CID) is not None
    await node.put(b"first")
    await node.put(b"second")
    assert node.store.find(uploader("editor"), CID) is None


def test_sdk_stores_no_blob_for_a_message_with_too_many_parts(guest, monkeypatch):  # noqa: F811
    akshi, _ = guest
    monkeypatch.setattr(akshi._files, "_stored", pytest.fail)
    written = akshi._written([{"text": "a" * 100}] * 5_000)
    with pytest.raises(MalformedInput, match="1 to 64 parts"):
        guest_json.check_parts(json.loads(written))
