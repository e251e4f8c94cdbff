"""A write waits for the node's own checkpoint, but only briefly for another program."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from sync.storage import database as module
from sync.storage.database import BUSY_TIMEOUT_S, LOOP_TIMEOUT_S, Database


@pytest.fixture
def waiting(tmp_path, monkeypatch):
    """A database, and the busy handler of a write that has waited longer than its timeout."""
    clock = SimpleNamespace(now_s=0.0, sleep=lambda _: None)
    clock.monotonic = lambda: clock.now_s
    with closing(Database.open(str(tmp_path / "node.db"), schemas=())) as database:
        monkeypatch.setattr(module, "time", clock)
        should_retry = database._busy_handler(LOOP_TIMEOUT_S)
        assert should_retry(0)
        clock.now_s = 2 * LOOP_TIMEOUT_S
        yield database, should_retry
        monkeypatch.undo()


def test_write_gives_up_on_another_program(waiting):
    _, should_retry = waiting
    assert not should_retry(1)


def test_write_is_tried_once_more_if_our_checkpoint_has_just_ended(waiting):
    database, should_retry = waiting
    answers = []
    connection = SimpleNamespace(wal_checkpoint=lambda *_: answers.append(should_retry(1)))

    database._without_writers(connection, 0)

    assert [*answers, should_retry(2), should_retry(3)] == [True, True, False]


def test_write_gives_up_on_our_checkpoint_if_that_hangs(waiting):
    database, should_retry = waiting
    answers = []

    def hang(*_):
        for now_s in (BUSY_TIMEOUT_S / 2, BUSY_TIMEOUT_S):
            module.time.now_s = now_s
            answers.append(should_retry(len(answers) + 1))

    database._without_writers(SimpleNamespace(wal_checkpoint=hang), 0)

    assert answers == [True, False]
