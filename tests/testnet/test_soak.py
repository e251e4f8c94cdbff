"""The soak's checks notice a planted loss, and excuse only what a restore explains."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.soak import faults, removal, stock_work
from tests.soak.activity import idle_features
from tests.soak.checks import REMAILED, Checks
from tests.soak.order_checks import UNSYNCED_EDITS, UNSYNCED_FILES, OrderChecks
from tests.soak.orders import OrderView, files_in
from tests.soak.record import SELLER, Edit, Movement, Outage, Record, Restore, Sale, Transfer
from tests.soak.removal import false_reports
from tests.soak.sale_work import answer_decisions
from tests.soak.sales import SaleChecks, StepRow, note_for
from tests.soak.stock import StockItem, counter_problems, lost_movements
from tests.soak.tree import SiteView, site_problems

HISTORY = ["new", "left", "right", "roof"]
FIELDS = {"status": ["right", "left"], "photo": ["roof"]}
RESTORE = Restore("desk", 35, 45, surviving=set(), unfinished=set(), lost_files=set(), unread=set())


def edit(at_ms, field, seen=(), sha256="", order="17"):
    return Edit("desk", order, field, list(seen), sha256, at_ms, at_ms, confirmed_ms=at_ms)


@pytest.fixture
def record():
    edits = [edit(10, "status"), edit(20, "status", ["new"]), edit(30, "status", ["new"])]
    return Record(edits=dict(zip(HISTORY, [*edits, edit(40, "photo", sha256="ab")], strict=True)))


def transfers():
    return {
        "a": Transfer("desk", "tea", 2, confirmed_ms=40),
        "b": Transfer("van", "tea", 3, confirmed_ms=40),
        "forged": Transfer("van", "tea", 7, is_forged=True, confirmed_ms=41),
        "erased": Transfer("desk", "loan", 1, confirmed_ms=10),
    }


def sale(**changes):
    times = {"sent_ms": 10, "confirmed_ms": 11, "asked_ms": 20, "answered_ms": 30, "decided_ms": 31}
    return replace(Sale("hub", "desk", is_approved=True, **times), **changes)


def checks_of(record, history=HISTORY, fields=FIELDS):
    return OrderChecks(record, {"17": OrderView(history, fields)})


@pytest.mark.parametrize(
    ("history", "fields", "expected"),
    [
        (HISTORY[1:], FIELDS, "new is lost"),
        ([*HISTORY, "new"], FIELDS, "stored 2 times"),
        ([*HISTORY, "other"], FIELDS, "no user made"),
        (HISTORY, FIELDS | {"status": ["right"]}, "instead of"),
        (HISTORY, FIELDS | {"status": ["right", "left", "new"]}, "instead of"),
        (HISTORY, None, "is hidden"),
    ],
)
def test_damaged_order_is_reported(record, history, fields, expected):
    assert not list(checks_of(record).problems())
    [problem] = checks_of(record, history, fields).problems()
    assert expected in problem


def test_refused_edit_must_not_be_stored(record):
    record.edits["left"].is_refused = True
    assert list(checks_of(record).problems()) == ["left is stored 1 times; refused: True"]


@pytest.mark.parametrize(
    ("seen", "right", "wrong"), [(HISTORY, None, FIELDS), (HISTORY[:3], FIELDS, None)]
)
def test_delete_hides_order_unless_it_missed_an_edit(record, seen, right, wrong):
    record.edits["delete-17"] = edit(50, None, seen)
    assert not list(checks_of(record, [*HISTORY, "delete-17"], right).problems())
    assert list(checks_of(record, [*HISTORY, "delete-17"], wrong).problems())


@pytest.mark.parametrize(
    "change", [{}, {"node": "laptop"}, {"copied_ms": 41}, {"lost_ms": 39}, {"surviving": {"roof"}}]
)
def test_restore_excuses_only_its_own_unsynced_edits(record, change):
    record.restores.append(replace(RESTORE, **change))
    checks = checks_of(record, HISTORY[:3], {"status": FIELDS["status"]})
    assert list(checks.problems()) == (["roof is lost"] if change else [])
    assert checks.allowed[UNSYNCED_EDITS] == (0 if change else 1)


def test_missing_or_changed_file_is_reported(record):
    record.restores.append(RESTORE)
    checks = checks_of(record)
    assert not [*checks.disk_problems({"roof"}, {"roof"}), *checks.content_problems({"roof": "ab"})]
    assert list(checks.disk_problems(set(), {"roof"}))
    assert list(checks.content_problems({}))
    assert list(checks.content_problems({"roof": "cd"}))


def test_file_that_was_only_on_a_lost_disk_is_counted(record):
    record.restores.append(replace(RESTORE, lost_files={"roof"}))
    checks = checks_of(record)
    assert not [*checks.disk_problems(set(), set()), *checks.content_problems({})]
    assert checks.allowed[UNSYNCED_FILES] == 1


def test_another_nodes_lost_disk_does_not_excuse_a_file(record):
    record.restores.append(replace(RESTORE, node="laptop", lost_files={"roof"}))
    assert list(checks_of(record).disk_problems(set(), set())) == ["the file roof is missing"]


def test_remains_of_erased_order_are_reported(record, tmp_path):
    record.erased_orders.add("17")
    assert list(checks_of(record, ["delete-17", "left"], None).problems())
    checks = checks_of(record, ["delete-17"], None)
    assert not [*checks.problems(), *checks.disk_problems(set(), set())]
    (tmp_path / "entry-files/incoming").mkdir(parents=True)
    (tmp_path / "entry-files/incoming/part").write_bytes(b"roof \xff")
    problems = checks.disk_problems(files_in(tmp_path), files_in(tmp_path, incoming=True))
    assert list(problems) == ["the erased file roof remains"]


@pytest.mark.parametrize(
    "part",
    [
        *("edits", "erased_orders", "runs", "events", "posted", "movements", "visitors_accepted"),
        *("transfers", "erased_shelves", "sales", "outages"),
    ],
)
def test_feature_without_work_is_reported(record, part):
    record.edits["door"] = edit(50, "photo", ["a", "b"], "cd", order="18")
    record.edits["delete-18"] = edit(60, None, order="18")
    record.erased_orders.add("18")
    record.runs["analysthub1"].append(("desk", 40))
    record.runs["cashierhub1"].append(("desk", 40))
    record.events += ["broker killed", "database stopped", "hint followed"]
    record.movements["movementhub1"] = Movement("hub", 2, confirmed_ms=40)
    record.visitors_accepted.add("movementvisitor1")
    record.queries = 1
    record.posted.add("clerkhub2")
    record.events += [f"removal with --undo-after on {name}" for name in ("hq", "hub")]
    record.transfers = transfers()
    record.erased_shelves.add("loan")
    record.sales = {"yes": sale(), "no": sale(is_approved=False)}
    record.outages = [Outage("desk", 22, 23), Outage("desk", 24, 25, is_restore=True)]
    assert not list(idle_features(record))
    getattr(record, part).clear()
    assert list(idle_features(record))


@pytest.mark.parametrize(
    ("unread", "times_ms", "is_excused"),
    [
        ("a", [40, 50], True),
        ("b", [40, 50], False),
        ("a", [30, 50], False),
        ("a", [40, 50, 60], False),
    ],
)
def test_unread_mail_excuses_one_repeat_of_a_run_after_the_copy(unread, times_ms, is_excused):
    record = Record(restores=[replace(RESTORE, unread={unread})], resumed={"a"})
    record.runs["a"] = [("desk", at_ms) for at_ms in times_ms]
    checks = Checks(SimpleNamespace(record=record))
    assert any(checks._repeats("a")) != is_excused
    assert checks.allowed[REMAILED] == is_excused


@pytest.mark.parametrize(
    ("key", "is_resumed", "is_excused"),
    [("clerk1", True, True), ("clerk1", False, False), ("cashier1", True, False)],
)
def test_repeat_needs_a_resume_and_no_database(key, is_resumed, is_excused):
    record = Record(restores=[replace(RESTORE, unfinished={key})])
    record.resumed = {key} if is_resumed else set()
    record.runs[key] = [("desk", 40), ("desk", 50)]
    assert any(Checks(SimpleNamespace(record=record))._repeats(key)) != is_excused


@pytest.mark.parametrize("is_automatic", [True, False])
def test_unattended_device_must_be_restored_from_an_automatic_copy(is_automatic):
    record = Record(restores=[replace(RESTORE, is_automatic=is_automatic)])
    problems = list(idle_features(record, unattended_count=1))
    assert ("only 0 of 1 restores used an automatic copy" in problems) != is_automatic


@pytest.mark.parametrize(("age_min", "problem_count"), [(14, 0), (16, 3)])
def test_copy_must_be_as_recent_as_promised(monkeypatch, age_min, problem_count):
    copy = {"at_ms": faults.now_ms() - age_min * 60_000}
    monkeypatch.setattr(faults, "_newest_copy", lambda *_: copy)
    mesh = SimpleNamespace(nodes=dict.fromkeys(faults.DEVICES))
    assert len(list(faults.stale_copies(mesh))) == problem_count


@pytest.mark.parametrize(
    ("counted", "qty", "expected"),
    [
        (["a", "b"], 5, ""),
        (["b"], 3, "a is lost"),
        (["a", "a", "b"], 5, "a counts 2 times"),
        (["a", "b", "forged"], 12, "the forged forged counts"),
        (["a", "b", "erased"], 5, "the erased erased counts"),
        (["a", "b", "the overwrite"], 5, "the overwrite counts"),
        (["a", "b"], 0, "tea does not show"),
    ],
)
def test_damaged_site_is_reported(counted, qty, expected):
    record = Record(transfers=transfers(), erased_shelves={"loan"})
    shown = {"tea": StockItem(qty, frozenset(counted) & {"a", "b", "forged"})}
    problems = list(site_problems(record, SiteView(shown, counted)))
    assert problems[0].startswith(expected) if expected else not problems


@pytest.mark.parametrize(("surviving", "problems"), [(set(), []), ({"a"}, ["a is lost"])])
def test_restore_excuses_only_an_unsynced_transfer(surviving, problems):
    record = Record(transfers=transfers(), erased_shelves={"loan"})
    record.restores.append(replace(RESTORE, surviving=surviving))
    view = SiteView({"tea": StockItem(3, frozenset("b"))}, ["b"])
    assert list(site_problems(record, view)) == problems


CHECK = StepRow("desk", "check", "", 15)
BOOK = StepRow("desk", "book", note_for("s"), 35)
DENIED = {"is_approved": False}
UNANSWERED = {"answered_ms": 0, "decided_ms": 0}
IN_WAIT = Outage("desk", 22, 25)
IN_STEP = Outage("desk", 36, 38)
RESTORED = Outage("desk", 22, 25, is_restore=True)


@pytest.mark.parametrize(
    ("changes", "rows", "outcome", "outage", "expected"),
    [
        ({}, [CHECK, BOOK], "completed", IN_WAIT, ""),
        (DENIED, [CHECK], "rejected", IN_WAIT, ""),
        ({}, [CHECK, BOOK], "unknown", IN_STEP, ""),
        ({}, [CHECK], "failed", replace(IN_STEP, name="PostgreSQL"), ""),
        (UNANSWERED, [CHECK], "unknown", RESTORED, ""),
        ({}, [CHECK, CHECK, BOOK], "completed", IN_WAIT, "ran 2 times"),
        ({}, [CHECK, BOOK, BOOK], "unknown", IN_STEP, "ran 2 times"),
        ({}, [CHECK, BOOK], "completed", RESTORED, "ran after a restore"),
        (DENIED, [CHECK, BOOK], "completed", IN_WAIT, "without its approval"),
        ({"answered_ms": 36}, [CHECK, BOOK], "completed", IN_WAIT, "without its approval"),
        ({}, [CHECK, replace(BOOK, note="other")], "completed", IN_WAIT, "without its approval"),
        ({}, [CHECK], "completed", IN_WAIT, "ended as completed"),
        ({}, [CHECK], "rejected", IN_WAIT, "ended as rejected"),
        ({}, [CHECK], "unknown", IN_WAIT, "ended as unknown"),
        (UNANSWERED, [CHECK], "unknown", IN_WAIT, "ended as unknown"),
        ({}, [CHECK, BOOK], "unknown", replace(IN_STEP, name="hub"), "ended as unknown"),
        ({}, [CHECK, BOOK], "failed", replace(IN_STEP, name="PostgreSQL"), "ended as failed"),
        ({"decisions": {"a", "b"}}, [CHECK, BOOK], "completed", IN_WAIT, "2 decisions"),
        ({}, [CHECK, BOOK], None, IN_WAIT, "is lost"),
    ],
)
def test_sale_must_match_its_decision_and_its_rows(changes, rows, outcome, outage, expected):
    record = Record(sales={"s": sale(**changes)}, outages=[outage])
    task = {"outcome": outcome, "text": f"booked {note_for('s')}", "why": "", "updated_ms": 40}
    problems = list(SaleChecks(record).problems("s", rows, [task] if outcome else [], []))
    assert expected in problems[0] if expected else not problems


@pytest.mark.parametrize(
    ("changes", "is_accepted", "outage", "expected"),
    [
        (UNANSWERED, True, IN_WAIT, ""),
        ({}, True, IN_STEP, "is pending again"),
        ({}, True, replace(IN_STEP, is_restore=True), ""),
        (UNANSWERED, False, IN_WAIT, "was refused"),
        (UNANSWERED, False, RESTORED, ""),
    ],
)
def test_only_a_restore_excuses_a_lost_or_refused_answer(changes, is_accepted, outage, expected):
    key = f"{SELLER}hub1"
    record = Record(sales={key: sale(**changes)}, outages=[outage])
    request = {"id": "a", "node": "did", "request": key, "hash": ""}
    client = Mock(**{"call.side_effect": [[request], [{"ok": is_accepted, "why": "unknown"}]]})
    node = SimpleNamespace(name="desk", did="did", client=client)
    answer_decisions(SimpleNamespace(record=record), node, only_due=False)
    assert expected in record.problems[0] if expected else not record.problems


@pytest.mark.parametrize(
    ("quantities", "problem_count"), [([100, 101], 0), ([101, 100], 1), ([-101, 100], 1)]
)
def test_page_of_a_query_must_be_sorted_and_in_range(monkeypatch, quantities, problem_count):
    record = Record(movements={str(qty): Movement("desk", qty) for qty in quantities})
    page = [Mock(id=qty, value={"qty": qty, "movements": [str(qty)]}) for qty in quantities]
    client = Mock(**{"records.return_value.find.return_value": page})
    monkeypatch.setattr(stock_work, "client_of", lambda _: nullcontext(client))
    one_turn = Mock(**{"wait.side_effect": [False, True]})
    stock_work.StockUser(SimpleNamespace(record=record), 1, one_turn).query_stock(Mock())
    assert len(record.problems) == problem_count


def test_library_agent_must_run_after_a_restore():
    record = Record(restores=[RESTORE], runs={"analysthub1": [("desk", 40)]})
    problem = "there were no runs with a library on the restored desk"
    assert problem in idle_features(record)
    record.runs["analysthub2"] = [("desk", 50)]
    assert problem not in idle_features(record)


@pytest.mark.parametrize(("qty", "problem_count"), [(-1, 0), (2, 1), (-4, 1)])
def test_counter_must_be_the_total_of_its_movements(qty, problem_count):
    record = Record(movements={"a": Movement("desk", 2), "b": Movement("hub", -3)})
    stock = {"tea": StockItem(qty, frozenset("ab"))}
    assert len(list(counter_problems(record, stock))) == problem_count


def test_missing_movement_is_excused_only_by_a_restore_or_a_removal():
    nodes = {"unsynced": "desk", "lost": "hub", "refused": "visitor", "accepted": "visitor"}
    record = Record(restores=[RESTORE], visitors_accepted={"accepted"})
    record.movements = {key: Movement(node, 1, confirmed_ms=40) for key, node in nodes.items()}
    record.movements["unconfirmed"] = Movement("hub", 1)
    assert lost_movements(record, {}) == (["unsynced"], ["lost", "accepted"])


@pytest.mark.parametrize(
    ("qty", "journals", "comparison", "is_true"),
    [
        (1, [], "same", True),
        (1, ["stock"], "different", False),
        (2, ["stock"], "different", True),
        (2, ["stock"], "same", False),
        (2, ["stock"], "pending", False),
        (2, ["orders"], "different", False),
    ],
)
def test_stock_must_be_reported_exactly_if_it_differs(qty, journals, comparison, is_true):
    stocks = {
        "hub": {"tea": StockItem(1, frozenset())},
        "desk": {"tea": StockItem(qty, frozenset())},
    }
    peer = {"comparison": comparison, "gaps": [{"journal": journal} for journal in journals]}
    assert any(false_reports(stocks, {"hub": {"desk": peer}})) != is_true


@pytest.mark.parametrize("has_gap_ended", [True, False])
def test_printed_command_may_fail_only_if_its_gap_has_ended(monkeypatch, has_gap_ended):
    gaps = [{"journal": "stock", "is_warning": True, "hint": "run akshi-node journal refetch"}]

    def failing_run(node, *words):
        assert words == ("journal", "refetch")
        if has_gap_ended:
            gaps.clear()
        raise AssertionError("nothing to refetch")

    monkeypatch.setattr(removal, "_reports", lambda _: {"desk": {"hub": {"gaps": gaps}}})
    monkeypatch.setattr(removal, "run", failing_run)
    mesh = SimpleNamespace(nodes={"desk": None}, record=Record())
    with nullcontext() if has_gap_ended else pytest.raises(AssertionError, match="nothing"):
        removal.follow_first_hint(mesh, "desk")
    assert mesh.record.events == (["hint obsolete"] if has_gap_ended else [])
