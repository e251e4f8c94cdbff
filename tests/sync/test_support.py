"""A hello advertises a node's features, and its peers store them."""

import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from sync.errors import PeerTooOld
from sync.messages import FEATURES_MAX, pack_hello, unpack_hello
from sync.storage.database import Database
from sync.support import (
    BASE_FEATURES,
    FEATURE_NAMES,
    RELEASE,
    SCHEMA,
    Feature,
    PeerSupport,
    is_before,
)

ROOT = Path(__file__).parents[2]
ME, BOB, EPOCH = b"m" * 32, b"b" * 32, bytes(16)
FIRST_RELEASE = unpack_hello(cbor.dumps({1: EPOCH}))
PREVIOUS_RELEASE = unpack_hello(pack_hello(EPOCH, "0.12.0", BASE_FEATURES))
TODAY = unpack_hello(pack_hello(EPOCH, RELEASE, FEATURE_NAMES))


@pytest.fixture
def database(tmp_path):
    database = Database.open(str(tmp_path / "node.db"), schemas=[SCHEMA])
    yield database
    database.close()


def test_peer_is_refused_with_upgrade_hint_until_it_advertises_feature(database):
    support = PeerSupport(database, me=ME)
    support.remember(BOB, PREVIOUS_RELEASE)
    with pytest.raises(PeerTooOld, match=r"bob runs release 0\.12\.0, which cannot let") as refused:
        support.require(BOB, Feature.TASK_EXTENSION, name="bob")
    assert f"upgrade bob to akshi-mesh {RELEASE}" in refused.value.hint

    support.remember(BOB, TODAY)
    assert support.supports(BOB, Feature.TASK_EXTENSION)


def test_support_is_unknown_for_a_peer_that_never_connected(database):
    support = PeerSupport(database, me=ME)
    assert not support.supports(BOB, Feature.TASK_EXTENSION)
    assert not support.lacks(BOB, Feature.TASK_EXTENSION)
    assert not support.is_too_old(BOB)
    assert not support.is_recent(BOB)


@pytest.mark.parametrize("hello", [FIRST_RELEASE, unpack_hello(pack_hello(EPOCH, "0.11.0"))])
def test_peer_is_too_old_until_its_next_hello_names_a_recent_release(database, hello):
    support = PeerSupport(database, me=ME)
    support.remember(BOB, hello)
    assert (support.is_too_old(BOB), support.is_recent(BOB)) == (True, False)
    support.remember(BOB, PREVIOUS_RELEASE)
    assert (support.is_too_old(BOB), support.is_recent(BOB)) == (False, True)


def test_releases_are_compared_as_numbers():
    assert all(is_before(release, "0.11") for release in (None, "x", "9", "0.2.0", "0.10.9"))
    assert not any(is_before(release, "0.11") for release in ("0.11.0", "0.100.0", "1.0.0rc1"))


@given(st.text() | st.integers(0, 9), st.lists(st.text() | st.binary()) | st.text())
def test_release_and_feature_names_are_sanitized_for_display(release, names):
    hello = unpack_hello(cbor.dumps({1: EPOCH, 3: release, 4: names}))
    for word in (*hello.features, hello.release or "0"):
        assert word.isascii()
        assert word.isprintable()
        assert word.split() == [word]


def test_feature_list_in_hello_is_truncated():
    hello = unpack_hello(pack_hello(EPOCH, "9", [f"f{number}" for number in range(999)]))
    assert len(hello.features) == FEATURES_MAX


def test_release_matches_the_package_and_each_feature_is_specified():
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"] == RELEASE
    assert TODAY.features == FEATURE_NAMES
    page = (ROOT / "docs/spec/handshake.md").read_text()
    assert [name for name in FEATURE_NAMES if f"| `{name}` |" not in page] == []
