"""Only an unchanged copy verifies, and only the recovery code opens it."""

import random
from dataclasses import replace

import pytest

from akshi_mesh.features.backups import encryption, sealed
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.process.home import Home
from identity.errors import BadSignature
from tests.akshi_mesh.features.backups.sealed_parts import (
    DEVICE,
    RECOVERY,
    THIEF,
    file_pieces,
    make_part,
)

DATA = random.Random(1).randbytes(3 * encryption.CHUNK_BYTES)


@pytest.fixture
def copy(tmp_path):
    full = make_part(tmp_path / "copy/full", file_pieces("diary.md", DATA))
    make_part(tmp_path / "copy/difference", file_pieces("diary.md", b"new text"), base=full.id)
    return tmp_path / "copy"


def test_copy_opens_with_the_recovery_code(copy, tmp_path):
    for part in sealed.verify_copy(copy):
        sealed.unpack_part(part, RECOVERY, tmp_path / "out")
    assert (tmp_path / "out/diary.md").read_bytes() == b"new text"


@pytest.mark.parametrize("key", [THIEF, DEVICE])
def test_copy_does_not_open_with_another_key(copy, tmp_path, key):
    with pytest.raises(sealed.InvalidCopy):
        sealed.unpack_part(sealed.verify_copy(copy)[0], key, tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("name", sealed.PART_NAMES)
def test_any_changed_or_cut_part_is_refused(copy, name):
    rng = random.Random(2)
    data = (copy / name).read_bytes()
    for at in [*range(0, 230, 7), *(rng.randrange(len(data)) for _ in range(10)), len(data) - 1]:
        for harmed in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data + b"x"):
            (copy / name).write_bytes(harmed)
            with pytest.raises(sealed.InvalidCopy):
                sealed.verify_copy(copy)


@pytest.mark.parametrize("harm", ["swapped", "alone", "other base", "other signer", "no full"])
def test_parts_that_do_not_belong_together_are_refused(copy, harm):
    full, difference = sealed.verify_copy(copy)
    if harm == "swapped":
        data = full.path.read_bytes()
        difference.path.replace(full.path)
        difference.path.write_bytes(data)
    elif harm == "alone":
        difference.path.replace(full.path)
    elif harm == "other base":
        make_part(full.path, file_pieces("diary.md", DATA))
    elif harm == "other signer":
        make_part(difference.path, [], base=full.id, key=THIEF)
    else:
        full.path.unlink()
    with pytest.raises(sealed.InvalidCopy):
        sealed.verify_copy(copy)


def test_part_that_is_replaced_after_its_verification_is_refused(copy, tmp_path):
    full, _ = sealed.verify_copy(copy)
    make_part(full.path, file_pieces("diary.md", b"forged"), key=THIEF)
    with pytest.raises(sealed.InvalidCopy, match="while it was being read"):
        sealed.unpack_part(full, RECOVERY, tmp_path / "out")


@pytest.mark.parametrize("field", ["device", "sealing", "name", "recovery"])
def test_changed_permit_is_refused(tmp_path, field):
    home = Home(tmp_path)
    home.security.mkdir(mode=0o700)
    permit = CopyPermit.sign(RECOVERY, DEVICE.public_key, "server")
    forged = replace(permit, **{field: "laptop" if field == "name" else THIEF.public_key})
    CopySettings(1, forged, "").save(home)
    with pytest.raises(BadSignature):
        CopySettings.load(home)
