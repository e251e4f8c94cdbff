"""The mock host runs a task again after each wait, and skips the time that the wait takes."""

import asyncio
import random
import time

import pytest

from tests.sandbox.reader import pdf_files
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

DAY = 86_400
WAITS = {
    "decision": lambda akshi: akshi.approval("go"),
    "reply": lambda akshi: akshi.task.ask("go?"),
    "subtask": lambda akshi: akshi.a2a.request("shop/garage", 1),
    "sleep": lambda akshi: akshi.sleep(DAY),
}
ran = []


@pytest.fixture
def akshi(guest):  # noqa: F811
    ran.clear()
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


def book(number):
    ran.append(number)


def quote_of_shop():
    import akshi

    ran.append("quote")
    return akshi.a2a.request("shop/garage", 1)


@pytest.mark.parametrize("wait", WAITS)
def test_task_runs_again_after_a_wait_and_repeats_no_effect(akshi, testing, wait):
    runs = []

    def answer(_task):
        runs.append((akshi.task.now(), akshi.task.random(8)))
        akshi.task.progress("booking")
        akshi.step(book, 1)
        akshi.journal.append("order", "PO-1")
        WAITS[wait](akshi)
        return "done"

    host = testing.host(approves=True, agents={"shop/garage": str}, journal=True)
    assert testing.ask(akshi.agent(answer), replies=["yes"]) == "done"
    assert runs == [runs[0]] * 2
    assert (ran, host.progress) == ([1], ["booking"])
    assert [name for name, _ in host.calls].count("journal.append") == 1
    assert len(akshi.journal.read()[0]) == 1


@pytest.mark.parametrize("wait", WAITS)
def test_task_that_differs_after_a_wait_fails(akshi, testing, wait):
    def answer(_task):
        akshi.step(book, random.random())
        WAITS[wait](akshi)
        return "done"

    testing.host(approves=True, agents={"shop/garage": str})
    with pytest.raises(testing.Failed) as failed:
        testing.ask(akshi.agent(answer), replies=["yes"])
    assert failed.value.code == "nondeterministic"


def test_step_that_waits_is_not_interrupted(akshi, testing):
    testing.host(agents={"shop/garage": str})
    assert testing.ask(akshi.agent(lambda _: akshi.step(quote_of_shop))) == "1"
    assert ran == ["quote"]


def test_each_silence_advances_the_clock_by_its_timeout(akshi, testing):
    def answer(_task):
        began_ms = akshi.task.now()
        akshi.sleep(DAY)
        for target in ("shop/closed", "shop/busy"):
            with pytest.raises(TimeoutError):
                akshi.a2a.request(target, 1, timeout=2 * DAY)
        with pytest.raises(TimeoutError):
            akshi.task.ask("go?", timeout=8 * DAY)
        with pytest.raises(akshi.NotApproved) as refused:
            akshi.approval("go", timeout=16 * DAY)
        assert refused.value.is_expired
        return str((akshi.task.now() - began_ms) // (DAY * 1_000))

    agents = {"shop/closed": testing.SILENT, "shop/busy": lambda _: testing.SILENT}
    host = testing.host(agents=agents, approves=testing.SILENT)
    assert testing.ask(akshi.agent(answer)) == "29"
    assert [name for name, _ in host.calls].count("a2a.cancel") == 2
    assert (host.questions, host.decisions) == (["go?"], [("go", None)])


def test_concurrent_waits_end_in_the_order_of_their_deadlines(akshi, testing):
    async def answer(_task):
        began_ms = akshi.task.now()
        ended = []

        async def wait(days):
            await akshi.sleep_async(days * DAY)
            ended.append([days, (akshi.task.now() - began_ms) // (DAY * 1_000)])

        await asyncio.gather(wait(3), wait(1), wait(2))
        return [{"data": ended}]

    testing.host()
    assert testing.request(akshi.agent(answer), None) == [[1, 1], [2, 2], [3, 3]]


def test_decision_carries_the_note_of_its_approver(akshi, testing):
    def decide(summary, _data):
        if summary == "second":
            raise akshi.NotApproved("no", "too dear")
        return akshi.Approval(("did:key:zAnn",), "pay by Friday")

    def answer(_task):
        approval = akshi.approval("first")
        with pytest.raises(akshi.NotApproved) as denied:
            akshi.approval("second")
        return f"{approval.by[0]}: {approval.note}, {denied.value.note}"

    testing.host(approves=decide)
    assert testing.ask(akshi.agent(answer)) == "did:key:zAnn: pay by Friday, too dear"


def test_failure_of_a_handler_reaches_the_test(akshi, testing):
    testing.host(approves=lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        testing.ask(akshi.agent(lambda _: akshi.approval("go").note))


@pytest.mark.parametrize("padding", [0, 100_000])
def test_text_of_an_attachment_is_read(akshi, testing, tmp_path, padding):
    (tmp_path / "claim.pdf").write_bytes(pdf_files.pdf(pdf_files.line(b"Claim 17")))
    (tmp_path / "note.txt").write_text("Dented door" + "\n" * padding)

    def answer(task):
        return " | ".join(akshi.files.text(file).text.strip() for file in task.files)

    testing.host()
    text = testing.ask(akshi.agent(answer), files=[tmp_path / "claim.pdf", tmp_path / "note.txt"])
    assert "Claim 17" in text
    assert text.endswith("Dented door")


def test_clock_waits_for_a_thread_that_is_slow_to_begin_its_sleep(akshi, testing):
    class Slow(int):
        def __mul__(self, factor):
            until_s = time.monotonic() + 0.15
            while time.monotonic() < until_s:
                pass
            return int(self) * factor

    async def answer(_task):
        short = asyncio.ensure_future(akshi.sleep_async(Slow(DAY)))
        await akshi.sleep_async(2 * DAY)
        return str(short.done())

    testing.host()
    assert testing.ask(akshi.agent(answer)) == "True"
