"""The encrypted stream is one gzip member, in which incompressible data is only stored."""

import io
import random
import zlib

import pytest

from akshi_mesh.features.backups import encryption

KEY = bytes(encryption.KEY_BYTES)
PHOTO = random.Random(0).randbytes(1 << 18)
TEXT = b"".join(b"order %d is open\n" % number for number in range(15_000))


def gzip_of(writes):
    file = io.BytesIO()
    with encryption.encrypting(file.write, KEY) as content:
        for data in writes:
            content.write(data)
    file.seek(0)
    return encryption._Decryptor(file.read, KEY, "backup").read(1 << 30)


@pytest.mark.parametrize("seed", range(12))
def test_any_mix_of_writes_is_one_gzip_member(seed):
    chance = random.Random(seed)
    sizes = chance.choices([0, 1, 500, 65_535, 65_536, 1 << 18], k=seed)
    writes = [chance.choice([PHOTO, TEXT])[:size] for size in sizes]
    assert zlib.decompress(gzip_of(writes), wbits=31) == b"".join(writes)


def test_photo_is_stored_and_the_text_around_it_is_compressed():
    packed = gzip_of([TEXT, PHOTO, TEXT])
    assert packed.count(PHOTO[:20_000]) == 1  # compressing would split it into shorter blocks
    assert len(packed) < len(PHOTO) + len(TEXT) / 2
