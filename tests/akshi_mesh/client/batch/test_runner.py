"""The rules of a batch, with a real state file and a model of the node."""

import logging
import os
import random
import tracemalloc
from collections import Counter
from contextlib import closing, suppress
from itertools import count, pairwise

import apsw
import pytest

from akshi_mesh.client import BatchStopped, NoNode
from akshi_mesh.client.batch import runner
from akshi_mesh.client.notices import LOGGER
from akshi_mesh.commands.task import map_command
from akshi_mesh.errors import Refused, UsageError
from sync.tasks.events import SHARE_OF_AGENTS, TaskLimits
from tests.akshi_mesh.client.batch.model_node import Killed, ModelNode

OK = ("completed", "", 1)
BROKEN = ("failed", "guest-error", 1)
OUTCOMES = {
    "ok": OK,
    "broken": BROKEN,
    "invalid": ("failed", "invalid-input", 1),
    "rejected": ("failed", "rejected", 1),
    "cancelled": ("failed", "cancelled", 1),
    "unsent": ("unsent", "expired", 1),
    "unknown": ("unknown", "expired", 1),
}


@pytest.fixture
def new_node(tmp_path, monkeypatch):
    numbers = count()

    def skip_fsync(database):
        with suppress(apsw.Error):
            database.pragma("synchronous", "off")

    def create():
        node = ModelNode(tmp_path / f"{next(numbers)}.state")
        node.agent = lambda text: OUTCOMES.get(text, OK)
        monkeypatch.setattr(runner, "time", node)
        return node

    monkeypatch.setattr(apsw, "connection_hooks", [skip_fsync])
    return create


@pytest.fixture
def node(new_node):
    return new_node()


def numbers(size):
    return [str(number) for number in range(size)]


def shown(results):
    assert [result["index"] for result in results] == list(range(len(results)))
    return [result.get("text") or result["code"] for result in results]


def interrupt(node, inputs, step="after submit", **options):
    node.fail_at(step)
    with pytest.raises(Killed):
        node.map(inputs, **options)


def test_slow_task_does_not_stall_the_window_or_change_the_order(node):
    node.agent = lambda text: ("completed", "", 100 if text == "0" else 1)
    assert shown(node.map(numbers(50), jobs=4)) == numbers(50)
    assert node.most_open == 4
    assert node.sent[-1][1] < 20


def test_tasks_share_commits_and_requests(node):
    node.map(numbers(200), jobs=50)
    assert (node.steps["commit"], node.steps["submit"]) == (5, 4)


def test_inputs_and_early_results_do_not_stay_in_memory(node):
    def discard_texts(_):
        node.sent[:] = [None] * len(node.sent)
        node.tasks = {key: task for key, task in node.tasks.items() if task.end_s >= node.now_s}

    node.map(["imports the converter"])
    node.on_step = discard_texts
    node.agent = lambda text: ("completed", "", 60 if text.startswith("0") else 1)
    inputs = (f"{number:<30000}" for number in range(150))
    tracemalloc.start()
    try:
        assert sum("text" in result for result in node.results(inputs, jobs=4, restart=True)) == 150
        assert tracemalloc.get_traced_memory()[1] < 150 * 30_000 / 3
    finally:
        tracemalloc.stop()


def test_large_inputs_narrow_the_window_and_split_requests(node, monkeypatch):
    monkeypatch.setattr(runner, "OPEN_BYTES_MAX", 130_000)
    inputs = ["\x7f" * 40_000] * 5  # JSON escapes this character with six bytes
    assert shown(node.map(inputs)) == inputs
    assert node.most_open == 3


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("forgets", [False, True])
def test_no_input_runs_twice_after_a_kill_at_any_step(new_node, seed, forgets):
    chance = random.Random(seed)
    inputs = [*numbers(6), "broken"]
    for step in count(1):
        node = new_node()
        durations = random.Random(seed)
        node.agent = lambda text, d=durations: OUTCOMES.get(text, (*OK[:2], d.randint(1, 2)))
        node.fail_at("", step)
        for kills in count():  # noqa: B007
            with suppress(Killed):
                results = shown(node.map(inputs, jobs=3, retries=1))
                break
            if forgets:
                node.forget()
            node.fail_at("", chance.randint(1, 40))  # resuming can be killed too
        assert node.runs <= Counter([*inputs, "broken"])
        for result, expected in zip(results, [*numbers(6), "guest-error"], strict=True):
            assert result == expected or (forgets and result == "unknown")
        if not kills:
            break
    assert step > 30


def test_attempt_that_never_arrived_is_sent_with_the_same_id(node):
    interrupt(node, ["a"], "before submit")
    (result,) = node.map(["a"])
    assert result["text"] == "a"
    assert result["id"].endswith("-0-1")


def test_lost_reply_does_not_repeat_a_task_that_the_node_then_forgot(node):
    node.fail_at("after submit", error=NoNode)
    assert shown(node.map(["a"])) == ["unknown"]
    assert node.runs == {"a": 1}


def test_full_outbox_delays_inputs_without_failing_them(node):
    node.outbox_max = 2
    assert shown(node.map(numbers(9))) == numbers(9)
    assert node.progress[0].why == "full"


def test_message_that_the_node_refuses_fails_alone(node):
    assert shown(node.map(["a", "malformed", "b"])) == ["a", "refused", "b"]


@pytest.mark.parametrize("is_collected", [True, False])
@pytest.mark.parametrize(
    ("options", "repeated"),
    [
        ({}, "unsent"),
        ({"at_least_once": True}, "unsent"),
        ({"retry_failed": True}, "unsent broken invalid cancelled"),
        ({"retry_failed": True, "at_least_once": True}, "unsent broken invalid cancelled unknown"),
    ],
)
def test_second_run_repeats_only_what_it_was_asked_to(node, options, repeated, is_collected):
    if is_collected:
        node.map(list(OUTCOMES))
    else:
        interrupt(node, list(OUTCOMES))
    node.map(list(OUTCOMES), **options)
    assert node.runs == Counter([*OUTCOMES, *repeated.split()])


def test_retries_repeat_only_reported_failures_and_back_off(node):
    node.map(list(OUTCOMES), retries=4, at_least_once=True)
    assert node.runs == Counter([*OUTCOMES, *["broken"] * 4])
    times = [at_s for text, at_s in node.sent if text == "broken"]
    pauses = [later - earlier for earlier, later in pairwise(times)]
    assert pauses == sorted(set(pauses))


def test_successful_retry_replaces_the_failure(node):
    node.agent = lambda text: OK if node.runs[text] else BROKEN
    assert shown(node.map(["a", "b"], retries=3)) == ["a", "b"]


@pytest.mark.parametrize(("target", "is_movable"), [("@pool/clerk", True), ("bob/clerk", False)])
def test_at_least_once_moves_only_pool_tasks(node, target, is_movable):
    node.map(["a"], target, at_least_once=True)
    assert node.is_movable is is_movable


def test_late_results_replace_unknown_outcomes_before_any_retry(node):
    node.agent = lambda text: OUTCOMES["unknown"]
    node.map(numbers(60))  # more than one response holds
    for task in node.tasks.values():
        task.outcome = "completed"
    assert shown(node.map(numbers(60), retry_failed=True, at_least_once=True)) == numbers(60)
    assert len(node.sent) == 60


def test_failed_input_can_be_corrected_after_the_node_forgot_it(node):
    node.map(["a", "invalid"])
    node.forget()
    assert shown(node.map(["a", "b"], retry_failed=True)) == ["a", "b"]
    assert shown(node.map(["a", "b"])) == ["a", "b"]
    assert node.runs == Counter(["a", "invalid", "b"])


@pytest.mark.parametrize(
    ("inputs", "retry_failed", "message"),
    [
        ("invalid ok", True, "from 3 to 2"),
        ("invalid ok unknown more", False, "from 3 to 4"),
        ("fixed ok unknown", False, "input 0 "),
        ("fixed changed unknown", True, "input 1 "),
        ("fixed ok changed", True, "input 2 "),
    ],
)
def test_other_changes_to_the_inputs_are_refused_without_effect(
    node, inputs, retry_failed, message
):
    before = node.map(["invalid", "ok", "unknown"])
    with pytest.raises(UsageError, match=message):
        node.map(inputs.split(), retry_failed=retry_failed)
    assert node.map(["invalid", "ok", "unknown"]) == before


def test_order_of_keys_is_not_a_change(node):
    assert node.map([{"a": 1, "b": 2}]) == node.map([{"b": 2, "a": 1}])


@pytest.mark.parametrize(
    ("key", "word"), [("node", "node"), ("client", "caller"), ("target", "target")]
)
def test_state_of_another_batch_is_refused_until_a_restart(node, key, word):
    node.map(["a"])
    node.identity[key] = "other"
    with pytest.raises(UsageError, match=f"another {word}"):
        node.map(["a"])
    node.map(["a"], restart=True)
    assert node.runs == {"a": 2}


def test_restart_cancels_the_earlier_tasks(node):
    interrupt(node, ["a"])
    assert shown(node.map(["b", "c"], restart=True)) == ["b", "c"]
    assert [task.code for task in node.tasks.values()] == ["cancelled", "", ""]


def test_bad_input_sends_nothing_and_leaves_the_state_as_it_was(node):
    with pytest.raises(UsageError, match="input 1"):
        node.map(["x" * 3_000_000, object()])  # larger than SQLite's cache
    assert not node.sent
    assert not list(node.state.parent.iterdir())
    before = node.map(["a"])
    with pytest.raises(UsageError, match="input 1"):
        node.map(["b", float("nan")], restart=True)
    assert node.map(["a"]) == before


@pytest.mark.parametrize(("step", "sent"), [("before submit", 0), ("after submit", 2)])
def test_cancel_ends_the_open_tasks_and_sends_nothing(node, step, sent):
    node.agent = lambda text: ("completed", "", 100)
    interrupt(node, numbers(5), step, jobs=2)
    assert shown(node.map([], cancel=True)) == ["cancelled"] * sent
    assert (len(node.sent), node.open, node.progress[-1].open) == (sent, 0, 0)


def test_cancel_does_not_wait_forever_for_an_offline_peer(node):
    node.agent = lambda text: ("completed", "", 1_000)
    node.task_cancel = lambda task_id: None
    interrupt(node, ["a"])
    assert node.map([], cancel=True) == []
    assert node.progress[-1].open == 1


def test_twenty_failures_in_a_row_stop_the_batch_and_do_not_count_again(node):
    node.agent = lambda text: BROKEN
    with pytest.raises(BatchStopped, match="19 went wrong"):
        node.map(numbers(100), jobs=1)
    assert len(node.sent) == 20
    with pytest.raises(BatchStopped) as stopped:
        node.map(numbers(100), jobs=1, retry_failed=True)
    assert stopped.value.result["index"] == 39
    assert shown(node.map(numbers(100), jobs=1, keep_going=True)) == ["guest-error"] * 100


def test_success_resets_the_count_of_failures(node):
    assert len(node.map([*["broken"] * 19, "ok"] * 3, jobs=1)) == 60


def test_one_retry_completes_a_stopped_batch_whose_open_tasks_fail_later(node):
    node.agent = lambda text: (*BROKEN[:2], 1 if int(text) < 20 else 2)
    with pytest.raises(BatchStopped):
        node.map(numbers(200))
    node.agent = lambda text: OK
    assert shown(node.map(numbers(200), retry_failed=True)) == numbers(200)


@pytest.mark.parametrize(
    ("size", "given_s", "life_s"), [(3, None, 86_400), (4, None, 3_600), (4, 60, 60)]
)
def test_large_batch_has_a_shorter_expiry(node, monkeypatch, size, given_s, life_s):
    monkeypatch.setattr(runner, "LARGE_INPUTS", 3)
    node.map(numbers(size), expires_s=given_s)
    assert {task.expires_s for task in node.tasks.values()} == {life_s}


def test_batch_pauses_with_a_reason_before_the_receivers_limit(node, monkeypatch):
    assert SHARE_OF_AGENTS * TaskLimits().received_rows_max > runner.UNEXPIRED_MAX
    monkeypatch.setattr(runner, "POLL_S", 100)
    earlier = {"until_ms": 10**9, "count": runner.UNEXPIRED_MAX - 3}
    node.unexpired = [{"peer": peer, **earlier} for peer in ("did:key:bob", "did:key:eve")]
    with pytest.warns(RuntimeWarning, match="paused until .* 80,000 unexpired"):
        assert shown(node.map(numbers(5), expires_s=600, on_progress=None)) == numbers(5)
    assert [at_s for _, at_s in node.sent] == [0, 0, 0, 1_800, 1_800]


def test_state_file_is_private_and_locked_while_the_batch_runs(node):
    with closing(node.results(["a", "b"], jobs=1)) as results:
        next(results)
        with pytest.raises(Refused, match="already running"):
            node.map(["a", "b"], restart=True)
    assert shown(node.map(["a", "b"])) == ["a", "b"]
    assert node.state.stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(("restart", "number"), [(False, 1), (True, 2)])
def test_state_file_keeps_format_1_until_it_gets_a_new_input(node, restart, number):
    node.map([1])
    with closing(apsw.Connection(str(node.state))) as database:
        database.pragma("user_version", 1)
        node.map([1], restart=restart)
        assert database.pragma("user_version") == number


@pytest.mark.parametrize("pragma", ["user_version", "application_id", None])
def test_newer_or_foreign_state_file_is_left_untouched(node, pragma):
    node.map(["a"])
    with closing(apsw.Connection(str(node.state))) as database:
        assert database.pragma("user_version") == 2
        database.pragma(pragma or "user_version", 3)
    if pragma is None:
        node.state.write_text("my notes\n")
    before = node.state.read_bytes()
    with pytest.raises(UsageError, match="format 3" if pragma == "user_version" else "state file"):
        node.map(["a"], restart=True)
    assert node.state.read_bytes() == before


@pytest.mark.parametrize(
    "options",
    [
        {"jobs": 0},
        {"retries": -1},
        {"expires_s": 0},
        {"cancel": True},
        {"retry_failed": True},
        {"restart": True, "cancel": True},
    ],
)
def test_options_that_cannot_begin_a_batch_are_refused(node, options):
    with pytest.raises(UsageError):
        node.map(["a"], **options)
    assert not node.state.exists()


def test_one_string_is_not_taken_for_a_list_of_characters(node):
    with pytest.raises(TypeError, match="single str"):
        node.map("tickets.csv")


def test_uploads_count_against_the_window_as_they_do_against_the_quota(node, monkeypatch):
    async def store(kind, data):
        return {kind: data.decode().strip()}

    node.store = store
    monkeypatch.setattr(runner, "OPEN_BYTES_MAX", 1 << 20)
    inputs = [text.ljust(runner.INLINE_BYTES_MAX) for text in numbers(10)]
    assert shown(node.map(inputs)) == numbers(10)
    assert node.most_open == 4


def test_first_progress_counts_only_the_results_of_earlier_runs(node):
    node.map(["malformed"])
    assert (node.progress[0].failed, node.progress[-1].failed) == (0, 1)


def test_result_of_another_type_fails_alone_and_runs_again_only_on_request(node):
    inputs = ["1", "broken", "2.5"]
    results = node.map(inputs, returns=int, retries=1)
    outcomes = [result.get("value") or result["code"] for result in results]
    assert outcomes == [1, "guest-error", "invalid-result"]
    assert (results[2]["text"], results[2]["state"]) == ("2.5", "TASK_STATE_FAILED")
    assert (node.progress[-1].completed, node.progress[-1].failed) == (1, 2)
    assert node.map(inputs, returns=int) == results
    assert node.map(inputs, returns=float)[2]["value"] == 2.5
    assert "value" not in node.map(inputs)[0]
    assert node.runs["2.5"] == 1
    node.map(inputs, returns=int, retry_failed=True)
    assert (node.runs["1"], node.runs["2.5"]) == (1, 2)


def test_text_answer_is_the_value_for_str(node):
    texts = ["hello", "12", '"quoted"']
    assert [result.get("value") for result in node.map(texts, returns=str)] == texts


def test_unsupported_result_type_sends_nothing(node):
    with pytest.raises(TypeError, match="not supported"):
        node.map(["a"], returns=complex)
    assert not node.state.exists()


@pytest.fixture
def photos(tmp_path):
    paths = [tmp_path / f"{number}.jpg" for number in range(5)]
    for path in paths:
        path.write_text(path.name)
    return paths


def test_relative_files_are_found_after_a_change_of_directory(node, photos, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    results = node.results([path.relative_to(tmp_path) for path in photos], jobs=1)
    first = next(results)
    monkeypatch.chdir(tmp_path.parent)
    assert shown([first, *results]) == [path.name for path in photos]


@pytest.mark.parametrize(("size_bytes", "most_open"), [(1, 4), (400_000, 2)])
def test_files_narrow_the_window_after_a_resume(node, photos, monkeypatch, size_bytes, most_open):
    monkeypatch.setattr(runner, "OPEN_BYTES_MAX", 1 << 20)
    for path in photos:
        os.truncate(path, size_bytes)
    interrupt(node, photos)
    assert len(node.sent) == 1  # each upload is submitted at once
    assert node.progress[0].total == 5
    assert shown(node.map(photos)) == [path.name for path in photos]
    assert (len(node.sent), node.most_open) == (5, most_open)


def test_files_may_move_between_runs_but_not_change(node, photos, tmp_path):
    interrupt(node, photos)
    (tmp_path / "moved").mkdir()
    moved = [path.rename(tmp_path / "moved" / path.name) for path in photos]
    results = node.map(moved)
    assert [result["input_file"] for result in results] == shown(results)
    assert node.map([], cancel=True) == results
    moved[1].write_text("other")
    with pytest.raises(UsageError, match=r"1\.jpg, input 1 .* has changed"):
        node.map(moved)


def test_file_that_changes_or_vanishes_during_the_run_fails_alone(node, photos):
    with closing(node.results(photos, jobs=1)) as results:
        next(results)
        photos[2].write_text("other")
        photos[3].unlink()
        assert [result.get("code") for result in results] == [None, "refused", "refused", None]
    photos[3].write_text("back")
    node.map(photos, retry_failed=True)
    assert node.runs == Counter(path.name for path in photos)


def test_path_that_cannot_be_attached_sends_nothing(node, photos, tmp_path):
    os.truncate(photos[1], (32 << 20) + 1)
    os.mkfifo(tmp_path / "pipe")
    nested = [{"photo": photos[0]}, [photos[0]]]
    for bad in (photos[1], tmp_path, tmp_path / "absent", tmp_path / "pipe", *nested):
        with pytest.raises(UsageError, match=r"input 1: .* nothing was sent"):
            node.map([photos[0], bad])
    assert not node.sent


def test_string_that_names_a_file_stays_text(node, photos):
    assert shown(node.map([str(photos[0])])) == [str(photos[0])]


def test_missing_time_that_release_0_9_sent_as_text_is_not_a_change(node):
    interrupt(node, [{"at": "NaT"}] * 2, jobs=1)
    assert shown(node.map([{"at": None}] * 2)) == ['{"at": "NaT"}', '{"at": null}']


def test_hints_name_keywords_in_python_and_flags_in_the_command(node):
    node.map(["a"])
    with pytest.raises(UsageError) as refused:
        node.map(["b"])
    assert "retry_failed=True; or choose another `state`, or add restart=True" in refused.value.hint
    flags = "--retry-failed; or choose another output, or add --restart"
    assert flags in map_command._with_flags(refused.value.hint)


@pytest.mark.parametrize(("at_least_once", "runs"), [(False, 1), (True, 3)])
def test_failure_with_an_unknown_effect_is_retried_only_at_least_once(node, at_least_once, runs):
    node.agent = lambda text: ("unknown", "guest-error", 1)
    assert shown(node.map(["a"], retries=2, at_least_once=at_least_once)) == ["unknown"]
    assert node.runs == {"a": runs}


def test_append_runs_only_new_inputs_and_checks_the_earlier_ones(node):
    node.map(["a", "broken"], append=True)
    for inputs in (["a"], ["a", "changed", "b"], ["a", "broken", "c", object()]):
        with pytest.raises(UsageError):
            node.map(inputs, append=True)
    interrupt(node, ["a", "broken", "b"], append=True)
    assert shown(node.map(["a", "broken", "b"])) == ["a", "guest-error", "b"]
    assert node.runs == Counter(["a", "broken", "b"])


@pytest.mark.parametrize(
    ("size", "prefetch", "notes"), [(40, False, 1), (40, True, 0), (9, False, 0)]
)
def test_long_batch_without_prefetch_logs_the_suggestion_once(
    new_node, monkeypatch, size, prefetch, notes
):
    monkeypatch.setattr(runner, "PREFETCH_NOTE_INPUTS", 10)
    node = new_node()
    logged = []
    monkeypatch.setattr(logging.getLogger(LOGGER), "filters", [logged.append])
    node.wait_notices = [{"subject": "prefetch", "text": "try it", "hint": ""}]
    node.map(["ok"] * size, jobs=2, prefetch=prefetch)
    assert [record.getMessage() for record in logged] == ["try it"] * notes
    assert node.passed_prefetch is prefetch


def test_rejection_is_never_sent_again_and_does_not_stop_the_batch(node):
    inputs = ["rejected"] * (runner.FAILURES_MAX + 5) + ["ok"]
    assert shown(node.map(inputs, jobs=1, retries=2)) == inputs
    assert shown(node.map(inputs, retry_failed=True)) == inputs
    node.forget()
    assert shown(node.map(inputs, retry_failed=True, at_least_once=True)) == inputs
    assert node.runs == Counter(inputs)
