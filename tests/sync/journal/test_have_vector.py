"""Digests and have-vector rows identify exactly where two nodes differ."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from sync.journal.entry import Previous
from sync.journal.messages import ROWS_MAX, Have, Row, encode, parse
from sync.journal.sharing import parts, rows_to_send
from sync.journal.summaries import Summary, tag
from sync.journal.tables.rows import LogState

rows = st.lists(
    st.builds(
        Row,
        st.integers(0, 20).map(lambda number: number.to_bytes(16)),
        st.integers(0, 3),
        st.sampled_from([b"a" * 8, b"b" * 8]),
    ),
    unique_by=lambda row: row.log,
    max_size=12,
).map(sorted)


def test_tags_distinguish_different_logs() -> None:
    log = LogState("notes", bytes(32), 5, b"r" * 32, None, None, False)
    before = Previous(bytes(16), 1, bytes(32))
    tags = [
        tag(log),
        tag(log._replace(previous=before)),
        tag(log._replace(previous=Previous(bytes(16), 2, bytes(32)))),
        tag(log._replace(frozen_at=3)),
        tag(log._replace(frozen_at=4)),
        tag(log._replace(frozen_at=3, disputed=True)),
    ]
    assert tags[0] == log.root[:8]
    assert len(set(tags)) == len(tags)
    assert tag(log._replace(previous=before, frozen_at=3)) == tags[3]


def test_long_have_vector_is_split_into_self_contained_messages() -> None:
    many = [Row(number.to_bytes(16), 1, bytes(8)) for number in range(2 * ROWS_MAX + 5)]
    messages = list(parts(many))
    assert [parse(encode(message)) for message in messages] == messages
    assert [row for message in messages for row in message.rows] == many
    bounds = [message.bounds for message in messages]
    assert bounds[0] is not None
    assert bounds[-1] is not None
    assert (bounds[0][0], bounds[-1][1]) == (bytes(16), b"\xff" * 16)
    for one, two in pairwise(bounds):
        assert one is not None
        assert two is not None
        assert int.from_bytes(one[1]) + 1 == int.from_bytes(two[0])
    for message in messages:
        assert rows_to_send(many, message) == []
    assert len(list(parts([]))) == 1


@given(rows, rows)
def test_rows_are_sent_only_for_logs_the_peer_is_missing(
    mine: list[Row], theirs: list[Row]
) -> None:
    told = rows_to_send(mine, Have(tuple(theirs), (bytes(16), b"\xff" * 16)))
    known = {row.log: row for row in theirs}
    for row in mine:
        other = known.get(row.log)
        expected = other is None or (other != row and row.size >= other.size)
        assert (row in told) == expected
    assert (Summary.of(mine).digest() == Summary.of(theirs).digest()) == (mine == theirs)
