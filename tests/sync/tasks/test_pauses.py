"""Which tasks an error may pause, and what is stored about it."""

from contextlib import closing

import pytest

from sync.storage import migrations
from sync.storage.database import MEMORY, Database
from sync.tasks.messages import Failed
from sync.tasks.pauses import WAITED_MS, PauseError, TaskPauses
from sync.tasks.schema import SCHEMA
from tests.sync.task_nodes import deliver, linked, pair

ONE = b"1" * 32
BUG = PauseError("KeyError: 'iban', with its source", Failed("guest-error", "KeyError: 'iban'"))


@pytest.fixture
def database():
    with closing(Database.open(MEMORY, schemas=SCHEMA)) as database:
        yield database


def test_waits_add_up_and_overlapping_ones_count_once(database):
    pauses = TaskPauses(database)
    with database.transaction():
        for ended_ms in range(WAITED_MS // 2 - 9, WAITED_MS // 2 + 1):
            pauses.note_wait(ONE, began_ms=0, ended_ms=ended_ms)
        pauses.note_wait(ONE, began_ms=WAITED_MS, ended_ms=WAITED_MS * 3 // 2 - 1)
    assert not pauses.is_qualified(ONE)
    assert pauses.is_qualified(ONE, open_wait_ms=1)
    with database.transaction():
        pauses.note_wait(ONE, began_ms=2 * WAITED_MS, ended_ms=2 * WAITED_MS + 1)
    assert TaskPauses(database).is_qualified(ONE)


def test_later_error_is_shown_to_the_owner_and_the_first_stays_the_failure(database):
    pauses = TaskPauses(database)
    with database.transaction():
        pauses.keep_error(ONE, BUG)
        pauses.keep_error(ONE, PauseError("another call", Failed("nondeterministic", "other")))
    assert pauses.error(ONE) == PauseError("another call", BUG.failure)
    with database.transaction():
        pauses.drop_error(ONE)
    assert (pauses.error(ONE), pauses.has_error(ONE)) == (None, False)


def test_rollback_restores_a_forgotten_error(database):
    pauses = TaskPauses(database)
    with database.transaction():
        pauses.keep_error(ONE, BUG)

    def forget_and_fail():
        with database.transaction():
            pauses.forget(ONE)
            raise OSError

    with pytest.raises(OSError):  # noqa: PT011
        forget_and_fail()
    assert pauses.error(ONE) == BUG


def test_upgrade_keeps_the_numbering_of_the_tasks_that_have_made_a_call():
    ann, bob = pair()
    linked(ann, bob)
    begun, queued = (ann.submit(bob, text) for text in "ab")
    deliver(ann, bob)
    with bob.db.transaction():
        bob.store.running.remember(begun, 0, b"", b"o")
        bob.db.execute("DROP TABLE task_pauses")
        migrations.migrate(bob.db, 38, None)
    pauses = TaskPauses(bob.db)
    assert (pauses.numbers_logs(begun), pauses.numbers_logs(queued)) == (True, False)
