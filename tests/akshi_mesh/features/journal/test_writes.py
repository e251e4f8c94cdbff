"""Idempotency keys, and the quotas of API clients."""

from dataclasses import replace

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.journal.limits import quota_warnings
from sync.clock import DAY_MS, Moment
from sync.errors import JournalError
from tests.akshi_mesh.features.journal.world import APP, journal_service
from tests.sync.engine_node import NOW


@pytest.fixture
def service():
    service = journal_service()
    service.quota_mb = 1
    return service


def append(service, *texts, journal="notes", **options):
    return service.append_batch(journal, texts, tag="", **options)


def set_days(service, *, running, wall=0):
    service.clock = lambda: Moment(NOW.mono_s + running * 86_400, NOW.wall_ms + wall * DAY_MS)


def test_key_belongs_to_one_request_caller_and_journal(service):
    first = append(service, "a", "b", key="k")
    assert append(service, "a", "b", key="k") == first._replace(is_repeat=True)
    with pytest.raises(BadRequest):
        append(service, "a", "c", key="k")
    assert not append(service, "c", key="k", journal="other").is_repeat
    assert not append(service, "c", key="k", caller=replace(APP, name="owner")).is_repeat


@pytest.mark.parametrize("key", ["", "k" * 257], ids=["empty", "long"])
def test_invalid_key_is_refused(service, key):
    with pytest.raises(BadRequest):
        append(service, "a", key=key)


def test_failed_or_finished_write_leaves_no_key(service):
    with pytest.raises(JournalError):
        append(service, "a", "x" * 20_000, key="k")
    assert append(service, "a", key="k").places[0].seq == 0
    append(service, "b", key="next", finished_key="k")
    assert not append(service, "c", key="k").is_repeat


def test_key_expires_by_running_time_across_restarts(service):
    append(service, "a", key="k")
    set_days(service, running=29, wall=4_000)
    assert append(service, "a", key="k").is_repeat
    del service.writes
    set_days(service, running=0)
    assert append(service, "a", key="k").is_repeat
    set_days(service, running=2)
    assert not append(service, "a", key="k").is_repeat


def test_key_cannot_confirm_a_guess_after_an_erasure(service):
    places = append(service, "4711", key="k").places
    append(service, "4711", key="equal")
    service.writes.commit(OWNER, "notes", [], key="empty", request="4711", anchors=places)
    assert service.database.value("SELECT count(DISTINCT request) FROM idempotency_keys") == 3
    with service.mesh.transaction():
        service.mesh.journals.erase("notes", places, NOW)
    for guess in ("4711", "0815"):
        entry = service.append("notes", guess, tag="", key="k")
        assert (entry["is_erased"], entry["text"], entry["place"]) == (True, "", str(places[0]))
        assert service.writes.repeated(OWNER, "notes", "empty", guess).is_erased


def test_full_quota_stops_only_that_client_until_entries_are_trimmed(service):
    texts = ["x" * 15_000] * 60
    last = append(service, *texts, caller=APP, key="k").places[-1]
    assert "client app" in next(quota_warnings(service.database, 1, str))
    del service.writes
    with pytest.raises(Denied):
        append(service, *texts, caller=APP)
    assert append(service, *texts, caller=APP, key="k").is_repeat
    append(service, *texts, caller=replace(APP, name="other"))
    with service.mesh.transaction():
        service.mesh.journals.retention.drop("notes", {last.log: last.seq + 1})
    assert len(append(service, *texts, caller=APP).ids) == 60


def test_quota_rows_go_with_the_entries_that_they_count(service):
    last = append(service, "old", caller=APP).places[-1]
    append(service, "kept", caller=replace(APP, name="other"))
    with service.mesh.transaction():
        service.mesh.journals.retention.drop("notes", {last.log: last.seq + 1})
    assert service.database.rows("SELECT client FROM client_entries") == [("other",)]


def test_keys_of_empty_writes_are_bounded_until_they_expire(service):
    for number in range(4):
        service.writes.commit(APP, "notes", [], key=str(number), result="x" * 2**18)
    with pytest.raises(Denied):
        append(service, caller=APP, key="more")
    set_days(service, running=31)
    assert not append(service, caller=APP, key="more").is_repeat
