"""A task's originator is verified, and it is stored as running only when about to run."""

import traceback
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.features.agents.running.attempts import Attempts, originator_of
from akshi_mesh.features.agents.running.redaction import without_secrets
from sync.hook import Hook
from sync.storage.database import MEMORY, Database
from sync.tasks.events import StartAttempt
from sync.tasks.messages import Completed, Failed, text_parts
from sync.tasks.receiver import RESULT_BYTES_MAX
from sync.tasks.running import SCHEMA, RunningTasks

ME, EVE, ANN = "did:key:zMe", "did:key:zEve", "did:key:zAnn"


@pytest.mark.parametrize(
    ("sender", "chain", "originator"),
    [
        (EVE, (), EVE),
        (EVE, (f"{EVE}/x",), f"{EVE}/x"),
        (EVE, (f"{ANN}/boss", f"{EVE}/x"), f"{EVE}/x"),
        (ME, (), ME),
        (ME, (ME, f"{ME}/relay"), ME),
        (ME, (EVE, f"{ME}/relay"), EVE),
        (ME, (f"{ANN}/boss", f"{EVE}/x", f"{ME}/relay"), f"{EVE}/x"),
        (ME, (f"{ME}/boss", f"{ME}/relay"), ME),
        (ME, (f"{ME}/ghost", f"{EVE}/x", f"{ME}/relay"), f"{EVE}/x"),
        (ME, (ME, f"{ME}/ghost", f"{EVE}/x", f"{ME}/relay", f"{ME}/next"), f"{EVE}/x"),
    ],
)
def test_originator_is_kept_through_own_agents(
    sender: str, chain: tuple[str, ...], originator: str
) -> None:
    assert originator_of(sender, ME, chain) == originator


@pytest.mark.parametrize(
    ("is_ready", "suspects", "is_stored"),
    [(True, set(), True), (False, set(), False), (True, {b"other"}, False)],
)
def test_task_is_stored_as_running_only_if_it_could_cause_crash(
    is_ready: bool, suspects: set[bytes], is_stored: bool
) -> None:
    database = Database.open(MEMORY, schemas=SCHEMA)
    running, unused = RunningTasks(database), Any
    mesh: Any = SimpleNamespace(on_start=Hook())
    supervisor: Any = SimpleNamespace(is_ready=lambda _: True, waiting=list)
    attempts = Attempts(
        mesh, supervisor, unused, unused, running, clock=unused, secrets=unused, commit=unused
    )
    start = StartAttempt(b"task", "echo", b"peer", (), "{}", 0)
    with pytest.raises(InterruptedError), database.transaction():  # noqa: PT012 - a rollback
        mesh.on_start(start)
        raise InterruptedError
    running.suspects, supervisor.is_ready = suspects, lambda _: is_ready
    mesh.on_start(start)
    assert database.rows("SELECT task_id FROM tasks_running") == [(b"task",)] * is_stored
    assert attempts.tasks_awaiting_worker() == [b"task"] * is_stored


@pytest.mark.parametrize("password", ["summer99", "summer99summer99"])
@pytest.mark.parametrize("beyond", [0, 1])
def test_task_outcome_does_not_reveal_guessed_password(password: str, beyond: int) -> None:
    """Redaction changes the length of a result that is already at its size limit."""
    secrets: Any = SimpleNamespace(
        cleaned=lambda text: text.replace(password, "[redacted]"), cleaned_for_others=str
    )
    room = RESULT_BYTES_MAX - len(text_parts("")) + beyond
    right, wrong = (
        without_secrets(Completed(text_parts(guess.ljust(room))), secrets, is_from_owner=True)
        for guess in (password, password.upper())
    )
    assert type(right) is type(wrong)
    assert password not in repr(right)


@pytest.mark.parametrize("is_grouped", [False, True])
def test_only_the_owner_gets_the_source_lines_of_a_traceback(is_grouped: bool) -> None:
    secrets: Any = SimpleNamespace(cleaned=str, cleaned_for_others=str)
    with pytest.raises(KeyError) as raised:
        _ = {"a private table": 1}["milk"] + 1
    bug = ExceptionGroup("tasks", [raised.value]) if is_grouped else raised.value
    failed = Failed("guest-error", "".join(traceback.format_exception(bug)))
    assert "a private table" in repr(without_secrets(failed, secrets, is_from_owner=True))
    shown = repr(without_secrets(failed, secrets, is_from_owner=False))
    assert "a private table" not in shown
    assert all(kept in shown for kept in ("test_task_attempts.py", "line", "KeyError", "milk"))
