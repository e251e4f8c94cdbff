"""`cancels_at` of the mock host. tests/stories/test_cleanup.py has the same cases on a node."""

import json

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

_COMMON = """
import asyncio
import akshi

def post(path):
    akshi.http.fetch("https://hotel.example/" + path, method="POST", body="")
"""
_TRIP = """
def answer(task):
    post("book")
    akshi.task.progress("booked")
    try:
        akshi.sleep(3_600)
        post("pay")
    except akshi.Cancelled:
        UNDO
        raise
    post("confirm")
    return "done"
"""
_STEPS = """
def answer(task):
    akshi.step(post, "book")
    try:
        akshi.step(post, "pay")
    finally:
        akshi.step(post, "unbook")
"""
_STUBBORN = """
def answer(task):
    post("book")
    for _ in range(3):
        try:
            post("pay")
        except BaseException:
            pass
    return "done"
"""
_ASYNC = """
async def answer(task):
    await asyncio.to_thread(post, "book")
    try:
        await akshi.sleep_async(3_600)
    finally:
        await asyncio.to_thread(post, "unbook")
"""


@pytest.fixture
def run(guest, tmp_path):  # noqa: F811
    """Return a function that runs an agent, and returns its outcome and the paths it has posted."""
    _, testing = guest

    def run(source, cancels_at):
        paths = []

        def fetch(request):
            paths.append(json.loads(request)["url"].rpartition("/")[2])
            return json.dumps({"url": "", "status": 200, "headers": {}, "body": ""})

        testing.host({"http-fetch.fetch": fetch}, cancels_at=cancels_at)
        (tmp_path / "trip.py").write_text(_COMMON + source)
        try:
            return testing.ask(str(tmp_path / "trip.py")), paths
        except testing.Failed as failed:
            return failed.code, paths

    return run


@pytest.mark.parametrize(
    ("cancels_at", "outcome", "paths"),
    [
        (1, "cancelled", []),
        (2, "cancelled", ["book", "unbook"]),
        ("booked", "cancelled", ["book", "unbook"]),
        (3, "cancelled", ["book", "unbook"]),
        (4, "cancelled", ["book", "pay"]),
        (5, "done", ["book", "pay", "confirm"]),
    ],
)
def test_task_cleans_up_wherever_it_is_cancelled(run, cancels_at, outcome, paths):
    assert run(_TRIP.replace("UNDO", 'post("unbook")'), cancels_at) == (outcome, paths)


def test_cleanup_that_sleeps_is_replayed_without_repeating_a_request(run):
    source = _TRIP.replace("UNDO", 'post("warn"); akshi.sleep(60); post("unbook")')
    assert run(source, "booked") == ("cancelled", ["book", "warn", "unbook"])


def test_failed_cleanup_keeps_its_error(run):
    with pytest.raises(ZeroDivisionError):
        run(_TRIP.replace("UNDO", "1 / 0"), "booked")


def test_endless_cleanup_is_cut_off(run):
    outcome, paths = run(_TRIP.replace("UNDO", 'while True: post("again")'), "booked")
    assert (outcome, paths.count("again")) == ("unknown", 100)


def test_only_the_steps_of_a_cleanup_begin(run):
    assert run(_STEPS, 2) == ("cancelled", ["book", "unbook"])


def test_task_that_swallows_its_cancellation_sends_nothing_more(run):
    assert run(_STUBBORN, 2) == ("cancelled", ["book"])


def test_coroutine_cleans_up_in_a_thread(run):
    assert run(_ASYNC, 2) == ("cancelled", ["book", "unbook"])
