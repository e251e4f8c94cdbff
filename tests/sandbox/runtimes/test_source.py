"""Which files of a Python agent are read, and what its CID covers."""

import hashlib
import json
import os
from pathlib import Path

import pytest

from identity.cid import wasm_cid
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import DEPTH_MAX
from sandbox.runtimes.python import source
from sandbox.runtimes.python.source import HOME_MARK, read_source


def write(path: Path, text: str = "def answer(task): return ''\n") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def test_every_byte_of_every_module_changes_the_cid(tmp_path: Path) -> None:
    agent = write(tmp_path / "agent.py")
    seen = {read_source(agent).cid}
    assert read_source(tmp_path).cid in seen, "a folder with one file is that file"
    write(tmp_path / "library" / "__init__.py", "")
    seen.add(read_source(tmp_path).cid)
    write(tmp_path / "library" / "__init__.py", "\n")
    seen.add(read_source(tmp_path).cid)
    write(agent, "def answer(task): return 'x'\n")
    seen.add(read_source(tmp_path).cid)
    assert len(seen) == 4


def test_cid_is_independent_of_the_runtime_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent = write(tmp_path / "agent.py")
    before = read_source(agent).cid
    monkeypatch.setattr(source, "runtime_digest", lambda: bytes(32))
    monkeypatch.setattr(source, "shared_digest", source.shared_digest.__wrapped__)
    assert read_source(agent).cid == before
    own = {"main": "agent.py", "modules": {"agent": (False, "agent.py", agent.read_text())}}
    shared = bytes.fromhex("6993481e6df230bd2bf949abdb4e1fd900a70047b12a580338a17724377b67b6")
    digest = hashlib.sha256(shared + hashlib.sha256(json.dumps(own).encode()).digest())
    assert before == wasm_cid(digest.digest())


def test_folder_files_map_to_python_module_names(tmp_path: Path) -> None:
    for name in ("agent.py", "a/__init__.py", "a/b.py", "a/__pycache__/c.py", ".git/d.py", "e.txt"):
        write(tmp_path / name)
    write(tmp_path / "plain" / "inner" / "f.py")
    outside = write(tmp_path.parent / "outside.py")
    (tmp_path / "link.py").symlink_to(outside)
    order = json.loads(read_source(tmp_path).order)
    assert order["main"] == "agent"
    own = {name for name in order["modules"] if not name.startswith("akshi")}
    assert own == {"agent", "a", "a.b", "file:e.txt", "plain", "plain.inner", "plain.inner.f"}


def test_data_files_in_a_node_home_are_not_bundled(tmp_path: Path) -> None:
    for name in ("agent.py", "notes.txt", HOME_MARK, "library/a.py", "library/b.txt"):
        write(tmp_path / name)
    order = json.loads(read_source(tmp_path).order)
    assert order["modules"].keys() - {"akshi_main"} == {"agent", "library", "library.a"}


def test_time_zone_data_is_bundled_only_if_zoneinfo_is_imported(tmp_path: Path) -> None:
    asking = write(tmp_path / "agent.py", "import zoneinfo\n")
    assert "file:time_zones.zlib" in json.loads(read_source(asking).order)["modules"]
    write(asking)
    assert "file:time_zones.zlib" not in json.loads(read_source(asking).order)["modules"]


@pytest.mark.parametrize(
    ("name", "text", "why"),
    [
        ("akshi.py", b"", "the module name akshi is reserved by the SDK"),
        ("clerk.py", b"\xff", "not UTF-8 at byte 0"),
        ("folder/clerk.py", b"", "the directory has no file agent.py or main.py"),
    ],
)
def test_source_that_cannot_run_is_refused_with_the_reason(
    name: str, text: bytes, why: str, tmp_path: Path
) -> None:
    write(tmp_path / name).write_bytes(text)
    with pytest.raises(InvalidAgent, match=why):
        read_source(tmp_path / Path(name).parts[0])


def test_folders_that_nest_too_deep_are_refused(tmp_path: Path) -> None:
    """A thousand levels would raise RecursionError, and keep the whole node from starting."""
    write(tmp_path / "agent.py")
    deepest = write(tmp_path.joinpath(*["d"] * DEPTH_MAX, "helper.py")).parent
    read_source(tmp_path)
    (deepest / "d").mkdir()
    with pytest.raises(InvalidAgent, match="nested over 64 levels"):
        read_source(tmp_path)


def test_refusal_of_a_file_whose_name_is_not_utf8_can_be_encoded(tmp_path: Path) -> None:
    """Otherwise `status`, which shows why an agent stopped, fails for the whole node."""
    write(tmp_path / "agent.py")
    (tmp_path / os.fsdecode(b"\xff.py")).write_bytes(b"\xff")
    with pytest.raises(InvalidAgent) as refusal:
        read_source(tmp_path)
    assert rb"\udcff.py" in str(refusal.value).encode()


def test_a_pipe_among_the_modules_does_not_block_the_node(tmp_path: Path) -> None:
    write(tmp_path / "agent.py")
    os.mkfifo(tmp_path / "helper.py")
    with pytest.raises(InvalidAgent, match="not a regular file"):
        read_source(tmp_path)
