"""Records and files in the Python SDK, against the mock host."""

import copy
import dataclasses
import io
import pickle

import pytest

from tests.sandbox import record_programs
from tests.sandbox.capabilities.journal_calls import posted
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@pytest.fixture
def sdk(guest):  # noqa: F811
    akshi, testing = guest
    return akshi, testing, testing.host(journal=True)


@pytest.mark.parametrize("program", record_programs.ALL)
def test_mock_host_behaves_as_a_node(sdk, program):
    akshi, testing, _ = sdk
    for step in record_programs.steps(program):
        testing.ask(akshi.agent(lambda task: exec(task.text, {}) or "done"), step)


def test_failed_task_writes_nothing(sdk):
    akshi, testing, _ = sdk
    orders = akshi.records("orders")
    with pytest.raises(ZeroDivisionError):
        testing.ask(akshi.agent(lambda _: orders.update("1", {"a": 1}) and 1 / 0))
    assert orders.list() == []


def test_consumer_gets_a_peers_patch_and_resolves_its_conflict(sdk):
    akshi, testing, host = sdk
    orders = akshi.records("orders")
    orders.update("1", {"a": 1})
    with host.as_peer("did:key:zAnn", offline=True):
        orders.update("1", {"a": 2})
    with pytest.raises(akshi.RecordConflict) as refused:
        orders.update("1", {"a": 3})
    assert pickle.loads(pickle.dumps(refused.value)).fields == ("a",)

    def answer(task):
        (entry,) = task.entries
        order = orders.get(entry.record)
        orders.update(order.id, {"a": 3}, version=order.version)
        return order.conflicts["a"][0].author

    assert testing.ask(akshi.agent(answer), entries_of="orders") == "did:key:zAnn"
    assert orders.list(conflicts=True) == []


def test_file_is_still_a_directory_entry(sdk):
    akshi, *_ = sdk
    file = akshi.File("a", "file", 3)
    for same in akshi.File("a", kind="file", bytes=3), copy.copy(file), dataclasses.replace(file):
        assert isinstance(same, akshi.File)
        assert same == file
    assert isinstance(akshi.File(source=b"", name="a"), akshi.RecordFile)


def test_entries_compare_and_print_as_before(sdk):
    akshi, *_ = sdk
    entry = akshi.Entry("1", "t", "x", "o", None, None, None)
    placed = dataclasses.replace(entry, place="a:1", record="t", files=({},))
    assert (placed, repr(placed), hash(placed)) == (entry, repr(entry), hash(entry))


def test_path_attaches_but_a_text_stream_does_not(sdk, tmp_path):
    akshi, *_ = sdk
    orders = akshi.records("orders")
    (tmp_path / "a.txt").write_text("roof")
    orders.update("1", {"a": akshi.File(tmp_path / "a.txt")})
    file = orders.open("1", "a")
    assert (file.filename, file.read()) == ("a.txt", b"roof")
    with pytest.raises(TypeError, match="binary"):
        orders.update("1", {"a": akshi.File(io.StringIO("a"))})


def test_list_has_the_hash_that_release_0_10_stored_for_it(sdk, monkeypatch):
    """That release let the node compare a field with a validator. Its tasks must still replay."""
    akshi, _, _ = sdk

    @dataclasses.dataclass
    class Person:
        email: str
        team: str

        def __post_init__(self):
            self.email = self.email.lower()

    akshi.records("people").update("ann", {"email": "Ann@X.org", "team": "a"})
    requests = []

    def ask(journal, path, real_ask=akshi.Journal._ask, **fields):
        requests.append(posted(path, {"journal": journal.name, **fields}))
        return real_ask(journal, path, **fields)

    monkeypatch.setattr(akshi.Journal, "_ask", ask)
    where = {"email": "ann@x.org", "team": "a"}
    assert [found.id for found in akshi.records("people", Person).list(where=where)] == ["ann"]
    stored = {"journal": "people", "where": where, "order_by": "", "conflicts": False, "after": ""}
    assert [request.hash for request in requests] == [posted("record-list", stored).hash]
