"""Promise 4: a third party detects any edit, deletion, swap or truncation of an exported log."""

import contextlib
import hashlib
import io
import json
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from akshi_mesh.features.audit import verify_audit
from akshi_mesh.features.audit.export import (
    entry_bundle,
    export_directory,
    log_files,
    pack,
    selection,
    write_bundle,
)
from akshi_mesh.features.audit.reader import AuditCheckpoint, open_note, origin_of
from akshi_mesh.program.main import main
from identity import cbor
from identity.keys import Did, SigningKey
from sync.journal.entry import ForkProof
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from tests.akshi_mesh.features.audit.logs import KEY, SmallLog
from tests.forging import one_bit_off
from tests.sync.journal.fork_proofs import HAND, NETWORK, OTHER, TREE, parted, signed
from tests.vectors.load import vectors

pytestmark = pytest.mark.slow("processes")

DID = str(KEY.did)


def refused(files: dict[str, bytes], did: str = DID, kept: bytes | None = None) -> bool:
    try:
        verify_audit.verify(files, did, kept)
    except verify_audit.MALFORMED:
        return True
    return False


@pytest.fixture(scope="module")
def small() -> dict[str, bytes]:
    log = SmallLog()
    log.add(5)
    return log.files()


@pytest.fixture(scope="module")
def large() -> dict[str, bytes]:
    log = SmallLog()
    log.add(600)
    return log.files()


def test_valid_log_verifies(small: dict[str, bytes], large: dict[str, bytes]) -> None:
    assert "5 of 5 records verified" in verify_audit.verify(small, DID)
    assert "600 of 600 records verified" in verify_audit.verify(large)
    assert {"tile/0/000", "tile/0/001", "tile/0/002.p/88", "tile/1/000.p/2"} <= large.keys()


def test_an_empty_log_is_verified() -> None:
    assert "0 of 0 records" in verify_audit.verify(SmallLog().files(), DID)


def test_verifier_detects_any_changed_byte(small: dict[str, bytes]) -> None:
    for name, data in small.items():
        for at in range(len(data)):
            for flip in (1, 0x80):
                changed = data[:at] + bytes([data[at] ^ flip]) + data[at + 1 :]
                assert refused({**small, name: changed}), f"{name} at {at}"


def test_verifier_detects_truncated_or_extended_file(small: dict[str, bytes]) -> None:
    for name, data in small.items():
        for end in range(len(data)):
            assert refused({**small, name: data[:end]}), f"{name} cut at {end}"
        assert refused({**small, name: data + b"\n"})
        assert refused({**small, name: data + bytes(32)})


def test_verifier_detects_missing_file(large: dict[str, bytes]) -> None:
    for name in large:
        assert refused({other: data for other, data in large.items() if other != name}), name


def test_verifier_detects_swapped_files_and_records(large: dict[str, bytes]) -> None:
    for kind in ("entries", "0"):
        one, two = f"tile/{kind}/000", f"tile/{kind}/001"
        assert refused({**large, one: large[two], two: large[one]})
    entries = verify_audit.read_entries(large["tile/entries/000"])
    entries[3], entries[4] = entries[4], entries[3]
    assert refused({**large, "tile/entries/000": entry_bundle(entries)})


def test_verifier_detects_rewritten_record_with_matching_leaf_hash(
    small: dict[str, bytes], large: dict[str, bytes]
) -> None:
    """Either an entry and its leaf hash change together, or only a higher hash changes."""
    entries = verify_audit.read_entries(small["tile/entries/000.p/5"])
    entries[2] = one_bit_off(entries[2])
    tile = bytearray(small["tile/0/000.p/5"])
    tile[64:96] = verify_audit.leaf_hash(entries[2])
    changed = {"tile/entries/000.p/5": entry_bundle(entries), "tile/0/000.p/5": bytes(tile)}
    assert refused({**small, **changed})
    above = large["tile/1/000.p/2"]
    assert refused({**large, "tile/1/000.p/2": one_bit_off(above, 40)})


def test_verifier_detects_removal_of_newest_records() -> None:
    """The log is truncated to a valid tree, but the attacker has no key to sign it."""
    log = SmallLog()
    log.add(5)
    note = log.checkpoint_signer.checkpoint()
    shorter = SmallLog()
    shorter.add(4)
    assert refused({**shorter.files(), "checkpoint": note})


def test_verifier_rejects_log_of_another_node(small: dict[str, bytes]) -> None:
    other = SigningKey.from_seed(b"o" * 32)
    assert refused(small, str(other.did))
    text = small["checkpoint"].split(b"\n")
    root = verify_audit.decode64(text[2].decode())
    forged = AuditCheckpoint(origin_of(other.public_key), 5, root).signed(other)
    assert refused({**small, "checkpoint": forged})
    assert "5 of 5" in verify_audit.verify({**small, "checkpoint": forged}, str(other.did))


def test_earlier_checkpoint_exposes_rewritten_history() -> None:
    """This holds even if the key's holder rewrote it."""
    log = SmallLog()
    log.add(300)
    kept = log.checkpoint_signer.checkpoint()
    log.add(10)
    assert "310 of 310" in verify_audit.verify(log.files(), DID, kept)
    forked = SmallLog()
    forked.note(320)
    assert refused(forked.files(), DID, kept)
    short = SmallLog()
    short.add(299)
    assert refused(short.files(), DID, kept)


def test_verifier_allows_only_pruned_records_to_be_missing() -> None:
    log = SmallLog(days=1)
    log.note(300)
    log.now_ms += 2 * 24 * 3600 * 1000
    log.note(10)
    assert not log.retention.turn()
    files = log.files()
    assert "tile/entries/000" not in files
    assert "tile/remaining/001.p/55" in files
    assert "11 of 311 records verified" in verify_audit.verify(files, DID)
    assert log.book.check(KEY.public_key) == []
    del files["tile/remaining/001.p/55"]
    assert refused(files)


def test_pruned_log_still_extends_an_earlier_checkpoint() -> None:
    log = SmallLog(days=1)
    log.note(300)
    kept = log.files()["checkpoint"]
    log.now_ms += 2 * 24 * 3600 * 1000
    assert not log.retention.turn()
    assert log.book.pruned_through == 300
    assert not refused(log.files(), DID, kept)


def test_verifier_detects_record_erased_beyond_pruned_range() -> None:
    log = SmallLog(days=1)
    log.note(10)
    log.now_ms += 2 * 24 * 3600 * 1000
    log.note(3)
    assert not log.retention.turn()
    files = log.files()
    name = "tile/remaining/000.p/14"
    entries = verify_audit.read_entries(files[name])
    assert [bool(entry) for entry in entries] == [False] * 10 + [True] * 4
    entries[10] = b""
    assert refused({**files, name: entry_bundle(entries)})


def test_selected_records_verify_without_rest_of_log() -> None:
    log = SmallLog()
    log.add(600)
    files = dict(selection(log.book, log.checkpoint_signer.checkpoint(), [1, 257, 600]))
    assert "3 of 600 records verified" in verify_audit.verify(files, DID)
    for wrong in (b'"seq": 1,', b'"seq": 257,'):
        assert refused({**files, "records.json": files["records.json"].replace(wrong, b'"seq":2,')})
    assert refused(files, kept=files["checkpoint"])


def test_duplicate_record_proofs_are_rejected() -> None:
    """Otherwise, a log that hides all records but one would show "5 of 5 records verified"."""
    log = SmallLog()
    log.add(5)
    files = dict(selection(log.book, log.checkpoint_signer.checkpoint(), [1]))
    five = json.dumps(json.loads(files["records.json"]) * 5, indent=1).encode()
    assert refused({**files, "records.json": five})


def test_verifier_accepts_tessera_checkpoints() -> None:
    """Checks the parser against Tessera's checkpoints, and the tree against their roots."""
    tessera = vectors("tlog")["tessera"]
    name, _, encoded = tessera["vkey"].split("+", 2)
    key = verify_audit.decode64(encoded)[1:]
    leaves = [verify_audit.leaf_hash(entry.encode()) for entry in tessera["entries"]]
    for note in tessera["checkpoints"]:
        size, root = verify_audit.open_checkpoint(note.encode(), name, key)
        assert verify_audit.tree_root(leaves[:size]) == root
        assert open_note(note.encode(), name=name, public_key=key).startswith(f"{name}\n{size}\n")


def recursive_root(entries: list[bytes]) -> bytes:
    """A literal implementation of RFC 6962 §2.1 that shares no code with the product."""
    if len(entries) == 1:
        return hashlib.sha256(b"\x00" + entries[0]).digest()
    middle = 1
    while middle * 2 < len(entries):
        middle *= 2
    halves = recursive_root(entries[:middle]) + recursive_root(entries[middle:])
    return hashlib.sha256(b"\x01" + halves).digest()


def test_export_root_matches_rfc_6962(large: dict[str, bytes]) -> None:
    entries: list[bytes] = []
    for place in ("000", "001", "002.p/88"):
        entries += verify_audit.read_entries(large[f"tile/entries/{place}"])
    size, root = verify_audit.open_checkpoint(
        large["checkpoint"], origin_of(KEY.public_key), KEY.public_key
    )
    assert (size, root) == (600, recursive_root(entries))


def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    script = Path(verify_audit.__file__)
    return subprocess.run(
        [sys.executable, "-I", script, *arguments], capture_output=True, text=True, check=False
    )


def test_export_does_not_write_through_symlink(tmp_path: Path) -> None:
    log, directory, mine = SmallLog(), tmp_path / "log", tmp_path / "mine"
    log.add(3)
    note = log.checkpoint_signer.checkpoint()
    export_directory(log.book, note, directory)
    mine.write_text("my notes")
    (directory / ".checkpoint.fresh").symlink_to(mine)
    export_directory(log.book, note, directory)
    assert mine.read_text() == "my notes"


def test_standalone_verifier_checks_directory_and_bundle(tmp_path: Path) -> None:
    log = SmallLog()
    log.add(300)
    note = log.checkpoint_signer.checkpoint()
    directory, bundle = tmp_path / "log", tmp_path / "log.tar.gz"
    export_directory(log.book, note, directory)
    write_bundle(bundle, log_files(log.book, note), public_key=KEY.public_key, at_s=1)
    for path in (directory, bundle):
        done = run("--did", DID, path)
        assert (done.returncode, done.stderr) == (0, "")
        assert "300 of 300 records verified" in done.stdout
        done = run(path)
        assert (done.returncode, "add --did" in done.stderr) == (0, True)
    data = bytearray(bundle.read_bytes())
    data[len(data) // 2] ^= 1
    bundle.write_bytes(data)
    done = run(bundle)
    assert (done.returncode, done.stdout) == (5, "")
    assert done.stderr.startswith("NOT VERIFIED: ")
    assert run(tmp_path / "nothing").returncode == 5


@pytest.fixture(scope="module", params=["log", "records"])
def packed(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> dict[str, bytes]:
    """The files of a bundle, as a third party would unpack them."""
    log = SmallLog()
    log.add(5)
    note, path = (
        log.checkpoint_signer.checkpoint(),
        tmp_path_factory.mktemp("bundle") / "log.tar.gz",
    )
    files = log_files(log.book, note) if request.param == "log" else selection(log.book, note, [2])
    write_bundle(path, files, public_key=KEY.public_key, at_s=1)
    return verify_audit.read(path)


def proved(files: dict[str, bytes], program: str = "") -> bool:
    try:
        verify_audit.verify(files, DID, program=program)
    except verify_audit.MALFORMED:
        return False
    return True


def test_verifier_covers_every_file_in_bundle(packed: dict[str, bytes]) -> None:
    """This includes the key in did.json, the README and the bundled verifier."""
    assert proved(packed)
    assert {"README.txt", "did.json", "verify_audit.py", "checkpoint"} < packed.keys()
    for name, data in packed.items():
        step = max(1, len(data) // 2_000)
        for at in range(0, len(data), step):
            changed = one_bit_off(data, at)
            assert not proved({**packed, name: changed}), f"{name} at {at}"
        assert not proved({**packed, name: data + b" "}), name
        assert not proved({other: packed[other] for other in packed if other != name}), name


def test_extra_file_in_bundle_is_rejected(packed: dict[str, bytes]) -> None:
    for name in ("NEWS.txt", "evidence/other.cbor", "tile/remaining/000.p/5", "tile/0/001"):
        assert not proved({**packed, name: b"x"}), name


def test_verifier_from_other_release_is_accepted_by_hash(packed: dict[str, bytes]) -> None:
    other = {**packed, "verify_audit.py": b"another release"}
    assert not proved(other)
    assert proved(other, hashlib.sha256(b"another release").hexdigest())


def test_duplicate_file_name_in_bundle_is_rejected(tmp_path: Path) -> None:
    """Someone who unpacks the bundle might get the unverified copy."""
    path = tmp_path / "twice.tar.gz"
    write_bundle(
        path, [("checkpoint", b"1"), ("checkpoint", b"2")], public_key=KEY.public_key, at_s=1
    )
    with pytest.raises(verify_audit.Wrong):
        verify_audit.read(path)


FORGED = f"{DID}: 5 of 5 records verified, root {'0f' * 32}"


@pytest.mark.parametrize(
    "files",
    [
        [("checkpoint", b"akshi.log/z\r\x1b[2K" + FORGED.encode())],
        [("checkpoint", b"akshi.log/" + b"z" * 200 + FORGED.encode())],
        [("checkpoint", b" " * 65 + FORGED.encode())],
        [(f"\r\x1b[2K{FORGED}", b"")],
        [(" " * 65 + FORGED, b"")],
        [(f"\r\x1b[2K{FORGED}", b"")] * 2,
        [("records.json", json.dumps([{"seq": f"\r{FORGED}"}]).encode())],
    ],
    ids=["key", "long key", "log", "name", "long name", "name twice", "record"],
)
def test_bundle_content_cannot_forge_verifier_output(
    tmp_path: Path, packed: dict[str, bytes], files: list[tuple[str, bytes]]
) -> None:
    """The attacker wants the output to say "verified", on a terminal of any width."""
    path, changed = tmp_path / "forged.tar", dict(files)
    with tarfile.open(path, "w") as bundle:
        for name, data in [*((n, d) for n, d in packed.items() if n not in changed), *files]:
            member = tarfile.TarInfo(name)
            member.size = len(data)
            bundle.addfile(member, io.BytesIO(data))
    done = run(path)
    assert (done.returncode, done.stdout) == (5, "")
    assert done.stderr.removesuffix("\n").isprintable()
    assert "records verified" not in done.stderr


AUTHOR = str(Did(HAND.public_key))
PROOFS = {
    "leaves": (parted(5, 9, 12), "they diverge at entry 5"),
    "the first entry": (parted(0, 1, 3), "they diverge at entry 0"),
    "heads": (
        ForkProof.of_heads(signed(TREE[:5]), signed(OTHER[:5]), network=NETWORK),
        "they diverge at entry 4 or before",
    ),
}


def files_of(*proofs: bytes) -> dict[str, bytes]:
    named = {f"fork/{number}.cbor": proof for number, proof in enumerate(proofs, 1)}
    return {"fork/network": NETWORK.encode(), **named}


@pytest.mark.parametrize("name", PROOFS)
def test_fork_proof_names_author_journal_and_entry(name: str) -> None:
    proof, where = PROOFS[name]
    told = verify_audit.verify(files_of(proof.raw), AUTHOR)
    assert told == f"{AUTHOR} signed two histories of journal 'notes': {where}"
    with pytest.raises(verify_audit.Wrong):
        verify_audit.verify(files_of(proof.raw), "did:key:z6MkSomebodyElse")


@pytest.mark.parametrize("name", PROOFS)
def test_verifier_detects_any_changed_byte_in_fork_proof(name: str) -> None:
    files = files_of(PROOFS[name][0].raw)
    for part, data in files.items():
        for at in range(len(data)):
            changed = one_bit_off(data, at)
            with pytest.raises(verify_audit.MALFORMED):
                verify_audit.verify({**files, part: changed})


def test_consistent_checkpoints_do_not_prove_fork() -> None:
    proof = PROOFS["heads"][0].raw
    one, two = sorted((signed(TREE[:5]).raw, signed(TREE[:6]).raw))
    for wrong in (cbor.dumps({1: 1, 2: one, 3: two}), cbor.dumps({1: 1, 2: one, 3: one})):
        with pytest.raises(verify_audit.MALFORMED):
            verify_audit.verify(files_of(proof, wrong))
    with pytest.raises(verify_audit.Wrong):
        verify_audit.verify(files_of())


def test_packed_fork_proofs_verify_after_reading(tmp_path: Path) -> None:
    path = tmp_path / "fork.tar.gz"
    files = files_of(*(proof.raw for proof, _ in PROOFS.values()))
    pack(path, files.items(), at_s=1)
    told = verify_audit.verify(verify_audit.read(path), AUTHOR, program="")
    assert len(told.splitlines()) == len(PROOFS)


def test_journal_proof_command_exports_stored_fork(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    home = tmp_path / "home"
    assert main(["init", "--home", str(home)]) == 0
    out = tmp_path / "fork.tar.gz"
    typed = ["journal", "proof", "notes", "--output", str(out), "--home", str(home)]
    database = Database.open(str(home / "node.db"), schemas=JOURNALS_SCHEMA)
    assert main(typed) == 2, "there is no fork of it yet"
    with contextlib.closing(database):
        database.execute("INSERT INTO journal_names VALUES (1, 'notes')")
        database.execute(
            "INSERT INTO journal_logs (id, key, journal, author, epoch, size, frontier, root,"
            " total_bytes, visible, last_time) VALUES (7, x'', 1, ?, x'', 0, x'', x'', 0, 0, 0)",
            (HAND.public_key,),
        )
        proof = PROOFS["leaves"][0].raw
        row = (7, HAND.public_key, 5, 0, 0, 0, proof)
        database.execute("INSERT INTO journal_forks VALUES (?, ?, ?, ?, ?, ?, ?)", row)
    assert main(typed) == 0
    assert f"akshi-node --home {home} audit verify {out}" in capsys.readouterr().err
    files = verify_audit.read(out)
    assert files["fork/1.cbor"] == proof
    assert main([*typed[:2], "other", *typed[3:]]) == 2


def test_decompression_bomb_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No file is large: the bulk is in a header, which `tarfile` reads in full."""
    monkeypatch.setattr(verify_audit, "BYTES_MAX", 1 << 20)
    path = tmp_path / "bundle.tar.gz"
    with tarfile.open(path, "w:gz", pax_headers={"comment": "x" * (4 << 20)}) as bundle:
        bundle.addfile(tarfile.TarInfo("checkpoint"))
    assert path.stat().st_size < 10_000
    with pytest.raises(verify_audit.Wrong, match="too large"):
        verify_audit.read(path)
