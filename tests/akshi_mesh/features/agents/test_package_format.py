"""The package reader returns only signed content, and never writes outside its directory."""

import random
import re
from dataclasses import replace
from pathlib import Path

import pytest

from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary
from akshi_mesh.features.agents.packages.format import (
    CONTENT_BYTES_MAX,
    MAGIC,
    Manifest,
    PackedFile,
    WantedLimits,
    listed,
    read_package,
    write_package,
)
from akshi_mesh.features.agents.packages.store import PackageStore
from akshi_mesh.process.home import Home
from identity.errors import Malformed
from identity.keys import SigningKey

KEY = SigningKey(bytes(range(32)))
FILES = {"echo.py": b"def answer(task):\n    return task.text\n"}
MANIFEST = Manifest(
    KEY.public_key, "echo", "1.0", "Repeats.", "echo.py", frozenset({"journal"}), "", listed(FILES)
)
SPEC = Path(__file__).parents[4] / "docs/spec/package.md"


def signed(encoded, content=b""):
    """Sign a manifest directly, as an author who bypasses our writer would."""
    head = MAGIC + len(encoded).to_bytes(4, "big") + encoded
    return head + KEY.sign(head) + content


def with_paths(*paths):
    manifest = replace(MANIFEST, main="", files=listed(dict.fromkeys(paths, b"")))
    return signed(manifest.encode())


def test_spec_vector_round_trips():
    vector = bytes.fromhex("".join(re.findall(r"^    ([0-9a-f]+)$", SPEC.read_text(), re.M)))
    assert write_package(MANIFEST, FILES, KEY) == vector
    package = read_package(vector)
    assert (package.manifest, package.files) == (MANIFEST, FILES)
    assert package.digest in SPEC.read_text()


@pytest.mark.parametrize(("memory_mb", "number"), [(64, b"1"), (65, b"2"), (2_048, b"2")])
def test_only_more_memory_needs_format_2(memory_mb, number):
    manifest = replace(MANIFEST, limits=WantedLimits(memory_mb=memory_mb))
    data = write_package(manifest, FILES, KEY)
    assert data.startswith(b"akshi.package/" + number)
    assert read_package(data).manifest == manifest


def test_format_1_cannot_request_more_memory():
    manifest = replace(MANIFEST, limits=WantedLimits(memory_mb=65))
    with pytest.raises(Malformed, match="does not match"):
        read_package(signed(manifest.encode(), FILES["echo.py"]))


def test_read_package_detects_any_changed_missing_or_added_byte():
    data = write_package(MANIFEST, FILES, KEY)
    for at in range(len(data)):
        for wrong in (data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data[:at], data + b"x"):
            with pytest.raises(Malformed):
                read_package(wrong)


@pytest.mark.parametrize(
    "paths",
    [
        *([path] for path in ("../x", "/x", "a/../../x", "a//b", "a/", ".", ".env", "a\\..\\b")),
        *([path] for path in ("a\0b", "a\nb", "\x1b[2J", "a/" * 16 + "b", "ä" * 128)),
        ["a", "a/b"],
        ["A", "a"],
        [f"{n}/a/b/c" for n in range(1_400)],
    ],
)
def test_read_package_rejects_unsafe_paths(paths):
    assert read_package(with_paths("a/b", "c")).files.keys() == {"a/b", "c"}
    with pytest.raises(Malformed):
        read_package(with_paths(*paths))


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": "../x"},
        {"version": "1\n2"},
        {"description": "\x1b[2J"},
        {"main": "../echo.py"},
        {"main": "other.py"},
        {"wants": frozenset({"root"})},
        {"wants": frozenset({"filesystem:/"})},
        {"wants": frozenset({"http_fetch:a b c"})},
        {"daily": "much"},
        {"signer": SigningKey(bytes(32)).public_key},
    ],
)
def test_read_package_rejects_invalid_manifest_field(wrong):
    with pytest.raises(Malformed):
        read_package(signed(replace(MANIFEST, **wrong).encode(), FILES["echo.py"]))


def test_read_package_rejects_oversized_content_from_manifest():
    files = tuple(PackedFile(name, CONTENT_BYTES_MAX, bytes(32)) for name in "ab")
    with pytest.raises(Malformed, match="exceed 32 MiB"):
        read_package(signed(replace(MANIFEST, main="", files=files).encode()))


@pytest.mark.job("long")
def test_fuzzed_signed_package_is_rejected_or_unpacks_inside_folder(tmp_path):
    dice, taken = random.Random(26), 0
    store = PackageStore(Home.find(tmp_path / "home", {}), "echo")
    for _ in range(1_500):
        encoded = bytearray(MANIFEST.encode())
        for _ in range(dice.randint(1, 3)):
            encoded[dice.randrange(len(encoded))] = dice.randrange(256)
        pieces = ["a", "b", "b", "/", "/", "..", ".", "\\", "é", " "]
        paths = ("".join(dice.choices(pieces, k=dice.randint(1, 5))) for _ in range(3))
        for data in (signed(bytes(encoded), FILES["echo.py"]), with_paths(*paths)):
            try:
                package = read_package(data)
            except Malformed:
                continue
            taken += 1
            folder = store.path / store.unpack(package).relative_to(store.path).parts[0]
            found = {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}
            assert found == package.files.keys()
            store.prune([])
            assert [path.name for path in tmp_path.rglob("*")] == ["home", "packages"]
    assert taken > 20


LOCK = str(Lock((LockedLibrary("helper", "1.0", "os_name == 'posix'", ("ab" * 32,)),)))


def tier_2(lock=LOCK, files=None, **fields):
    files = FILES | {"echo.tier2.lock": lock.encode()} | (files or {})
    manifest = replace(MANIFEST, files=listed(files), **{"native_tier": 2} | fields)
    return write_package(manifest, files, KEY)


def test_tier_2_needs_format_3():
    assert tier_2().startswith(b"akshi.package/3")
    package = read_package(tier_2())
    assert (package.manifest.tier, package.libraries) == (2, ["helper 1.0"])
    with pytest.raises(Malformed, match="format does not match"):
        read_package(signed(package.manifest.encode(), b"".join(package.files.values())))


@pytest.mark.parametrize(
    "change",
    [
        *({"files": {name: b""}} for name in ("a.pyc", "b/a.SO", "a.whl", "site-packages/a.py")),
        {"files": {"liba.so.1": b"\x7fELF"}},
        {"files": {"other.py": b""}, "main": "other.py"},
        {"files": {"echo.wasm": b""}, "main": "echo.wasm"},
        {"main": ""},
        {"native_tier": 3},
        {"lock": LOCK + "--index-url https://example.org\n"},
        {"lock": LOCK.replace("==1.0", " @ https://example.org/a.whl")},
        {"lock": LOCK.replace("'posix'", "'posix' --no-binary helper")},
        {"lock": LOCK.replace("helper", "akshi")},
        {"lock": LOCK.replace("requirements: ", "requirements: text")},
        {"lock": LOCK.partition(" ;")[0] + "\n"},
    ],
)
def test_tier_2_package_has_only_source_and_pins(change):
    with pytest.raises(Malformed):
        read_package(tier_2(**change))


def test_any_signed_lock_is_refused_or_has_only_pins():
    chance = random.Random(3)
    pieces = [*"\n\r\0\\ #;'1a\u2028", " -e .", "\n-r a", "@", "file:///a", "${A}", " --pre"]
    accepted = 0
    for _ in range(1_500):
        at = chance.randrange(len(LOCK))
        text = LOCK[:at] + chance.choice(pieces) + LOCK[at + chance.randrange(2) :]
        try:
            lock = read_package(tier_2(text)).lock
        except Malformed:
            continue
        accepted += 1
        assert str(lock) == text
        assert not re.search(r"[/@$]|\s-(?!-hash=sha256:)", text)
    assert accepted
