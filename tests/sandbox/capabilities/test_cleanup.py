"""Once its cleanup is due, a task's calls pass only with a verdict, and only within the limits."""

import json
import random
import tracemalloc
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from identity.trust import Capability
from sandbox.agents.attempt import Attempt
from sandbox.agents.cleanup import CALLS_MAX, FINISH_S, NO_CLEANUP, NOTICE
from sandbox.capabilities.cleanup import URL, CallPlace, CleanUp
from sandbox.errors import Fault, FaultCode, MalformedInput
from sandbox.ports import AttemptCancelled, AttemptCompleted, AttemptFailed
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.endpoint import EndpointRule
from tests.sandbox.agents.scripted_guest import Guest
from tests.sandbox.fakes import NOW_MS, PARTS, FakeNode, spec, task

SEND = ("a2a.send", "friend/reader", PARTS)
OTHER_SEND = ("a2a.send", "friend/reader", '[{"text":"other"}]')
SLEEP = ("task.wait", 60_000)
DONE = AttemptCompleted(PARTS)


class Run:
    """An attempt of a Python agent, whose task is cancelled."""

    def __init__(self, node=None, *, is_due=True, http=None, **changes):
        self.node = node or FakeNode()
        self.expiry_ms = NOW_MS + 10**9 if is_due else None
        self.cleaned = []
        self.lost = False
        port = SimpleNamespace(
            expiry_of=lambda _: self.expiry_ms,
            has_lost_subtask=lambda _: self.lost,
            note_cleaned_up=self.cleaned.append,
        )
        agent = spec(**{"source": "agent.py", "wasm_path": ""} | changes)
        host_context = self.node.host_context(cleanups=port, http=http)
        self.attempt = Attempt(host_context.agent_context(agent), task())
        self.call = Guest(self.attempt)
        self.cleanup = self.attempt.context.cleanup

    def cancel(self):
        self.expiry_ms = NOW_MS + 10**9
        self.cleanup.interrupt()

    async def verdict(self, notice, place):
        body = f"{notice.why.removesuffix(')').split()[-1]} {place}"
        request = {"url": URL.decode(), "method": "POST", "body": body}
        return await self.call("http-fetch.fetch", json.dumps(request))

    async def ask(self, call, place):
        return await self.verdict(await self.call(*call), place)


def notice(number):
    return Fault(FaultCode.CANCELLED, NOTICE.format(number))


async def test_verdict_covers_one_call_with_the_same_content():
    run = Run()
    assert await run.call(*SEND) == notice(0)
    assert await run.verdict(notice(0), "finally") == "cleanup"
    assert await run.call(*OTHER_SEND) == notice(2)
    assert isinstance(await run.call(*SEND), str)
    assert await run.call(*SEND) == notice(4)
    assert (await run.verdict(notice(0), "finally")).code is FaultCode.INVALID
    assert len(run.node.state.sent) == 1
    assert await run.call("task.is-cancelled") == "true"


async def test_task_that_is_not_cancelled_gets_no_verdict():
    run = Run(is_due=False)
    assert (await run.verdict(notice(0), "finally")).code is FaultCode.INVALID


@pytest.mark.parametrize("is_due", [False, True])
async def test_malformed_request_is_refused(is_due):
    answer = await Run(is_due=is_due).call("http-fetch.fetch", "{}")
    assert answer.code is (FaultCode.CANCELLED if is_due else FaultCode.INVALID)


async def test_verdict_grants_no_permission():
    run = Run(peers_allowed=())
    assert await run.ask(SEND, "finally") == "cleanup"
    assert (await run.call(*SEND)).code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize("place", ["finally", "except", "step"])
async def test_agent_that_lies_about_its_place_gains_a_limited_number_of_calls(
    place, autojump_clock
):
    run = Run()
    answers = []
    for _ in range(CALLS_MAX + 5):
        await run.ask(("task.wait", 1), place)
        answers.append(await run.call("task.wait", 1))
    assert answers.count("") == CALLS_MAX
    assert (run.cleanup.judged(DONE), run.cleaned) == (AttemptCancelled(), [])


async def test_place_of_a_result_only_covers_a_wait():
    assert await Run().ask(SEND, "result") == "raise"


async def test_step_may_go_on_only_for_a_while(autojump_clock):
    run = Run()
    assert await run.ask(SLEEP, "step") == "step"
    assert await run.call(*SLEEP) == notice(2)
    assert trio.current_time() == pytest.approx(FINISH_S, abs=0.1)
    assert await run.verdict(notice(2), "step") == "raise"


@pytest.mark.parametrize(("place", "first"), [("finally", "cut-off"), ("except", "raise")])
async def test_long_wait_raises_once_even_in_a_cleanup(place, first):
    run = Run()
    assert await run.ask(("task.wait", 10), place) == "cleanup"
    await run.call("task.wait", 10)
    assert await run.ask(SLEEP, place) == first
    assert await run.ask(("task.ask", PARTS), place) == "no-question"
    assert await run.ask(SLEEP, place) == "cleanup"
    assert run.cleanup.judged(DONE) == AttemptCancelled()
    assert bool(run.cleaned) == (first == "raise")


async def test_open_wait_ends_and_progress_no_longer_renews_the_time_limit(autojump_clock):
    run = Run(is_due=False)
    async with trio.open_nursery() as nursery:

        async def cancel():
            await trio.testing.wait_all_tasks_blocked()
            run.cancel()

        nursery.start_soon(cancel)
        assert await run.call(*SLEEP) == notice(0)
    deadline_s = run.attempt.deadline_s
    assert deadline_s == pytest.approx(FINISH_S + run.attempt.context.agent.wall_clock_s, abs=0.1)
    await trio.sleep(1)
    await run.call("task.progress", "busy")
    assert run.attempt.deadline_s == deadline_s


@pytest.mark.parametrize(("method", "verdict"), [("POST", "raise"), ("GET", "cleanup")])
async def test_request_that_was_cut_off_in_finally_is_only_repeated_if_it_reads(
    method, verdict, autojump_clock
):
    async def fetch(_request):
        run.cancel()
        await trio.sleep_forever()

    run = Run(
        is_due=False,
        http=SimpleNamespace(fetch=fetch),
        capabilities=frozenset({Capability.HTTP_FETCH}),
        endpoints=(EndpointRule.parse("a.org"),),
        approval={Capability.HTTP_FETCH: ApprovalRule("never")},
    )
    cut = await run.call("http-fetch.fetch", json.dumps({"url": "https://a.org", "method": method}))
    assert cut.code is FaultCode.UNKNOWN
    assert await run.verdict(cut, "finally") == verdict


async def test_replay_repeats_the_verdicts_and_sends_nothing_twice():
    node = FakeNode()
    for _ in range(2):
        run = Run(node)
        assert await run.ask(SLEEP, "other") == "raise"
        assert await run.ask(SEND, "finally") == "cleanup"
        assert isinstance(await run.call(*SEND), str)
    assert await run.call(*SEND) == notice(5)
    assert len(node.state.sent) == 1


async def test_task_that_ends_without_a_cleanup_sends_no_subtask():
    run = Run()
    assert await run.ask(SEND, "finally") == "cleanup"
    run.attempt.cancel(grace_s=1)
    assert await run.call(*SEND) == Fault(FaultCode.CANCELLED, NO_CLEANUP)
    assert not run.node.state.sent


async def test_refusal_that_the_sdk_has_not_seen_leaves_a_doubt():
    run = Run()
    await run.call(*SEND)
    await run.ask(SLEEP, "other")
    assert (run.cleanup.judged(DONE), run.cleaned) == (AttemptCancelled(), [])


async def test_node_does_not_keep_the_content_of_refused_calls(autojump_clock):
    run = Run()
    large = json.dumps([{"text": "x" * 50_000}])
    await run.call("a2a.send", "friend/reader", large)
    tracemalloc.start()
    try:
        for number in range(1, 41):
            assert await run.call("a2a.send", "friend/reader", large) == notice(number)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 10 * len(large)


async def test_task_that_was_never_told_keeps_its_outcome_unless_it_lost_a_subtask():
    run = Run()
    assert run.cleanup.judged(DONE) == DONE
    run.lost = True
    assert (run.cleanup.judged(DONE), run.cleaned) == (AttemptCancelled(), [])
    run.cleanup.judged(AttemptFailed("timeout", "slow"))
    assert not run.cleaned
    run.cleanup.judged(AttemptFailed("rejected", "no"))
    assert run.cleaned


def test_any_body_is_read_or_refused():
    chosen = random.Random(1)
    pieces = ["1", "999999999", " ", "\n", "-", "٣", "\0", *CallPlace]
    read = 0
    for _ in range(3_000):
        body = "".join(chosen.choices(pieces, k=chosen.randrange(5)))
        try:
            call = CleanUp.read({"url": URL.decode(), "method": "POST", "body": body})
        except MalformedInput:
            continue
        assert f"{call.refused} {call.place}" == body
        read += 1
    assert read
