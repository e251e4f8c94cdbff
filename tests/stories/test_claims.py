"""The example of an insurer's workflow runs for weeks, and cleans up wherever it is interrupted."""

import asyncio
import itertools
import json
import shutil

import pytest

from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.claims import DAY_S, PAYMENT, REPORT, Firm, running_firms

pytestmark = pytest.mark.slow("extended")

LIFE_S = 3_600
ENDINGS = pytest.mark.parametrize("ending", ["cancel", "expire"])


@pytest.fixture(scope="module", params=[1, pytest.param(2, marks=needs_jail)])
def firms(request):
    with running_firms(tier=request.param) as firms:
        yield firms


class Customer:
    """An unmodified a2a-sdk client, with a token of the broker's node."""

    def __init__(self, broker):
        self._broker = broker
        add = ("client", "add", "app", "--allow=a2a:insurer/claims", "--cap=peer:insurer")
        self._token = json.loads(broker.command(*add, "--json"))["token"]

    def call(self, use):
        from tests.akshi_mesh.gateways.a2a.sdk_client import client, signed_in

        (app,) = self._broker.post("client_list")  # the port changes with each start

        async def run():
            async with signed_in(self._token) as http:
                return await use(await client(http, app["urls"][0], streaming=False, polling=True))

        return asyncio.run(run())

    def send(self, **fields):
        from a2a.types import a2a_pb2 as a2a
        from google.protobuf.json_format import ParseDict

        async def send(sdk):
            request = ParseDict(
                {"message": {"role": "ROLE_USER", **fields}}, a2a.SendMessageRequest()
            )
            (event,) = [event async for event in sdk.send_message(request)]
            return event.task

        return self.call(send)

    def get(self, task_id):
        from a2a.types import a2a_pb2 as a2a

        return self.call(lambda sdk: sdk.get_task(a2a.GetTaskRequest(id=task_id)))


def deploy_fixed_wording(firms):
    """Deploy a version of the insurer's agent that a claim in progress could not be replayed on."""
    author = Firm(firms.folder / "author")
    shutil.copy(firms.insurer.home / "runtime.toml", author.home)
    code = (firms.insurer.home / "claims.py").read_text()
    (author.home / "claims.py").write_text(code.replace("Repair at", "Have it repaired at"))
    package = str(firms.folder / "claims.akshi")
    author.command("agents", "pack", "claims", "--version=2", "--out", package)
    firms.broker.run("agents", "deploy", package, "--to=insurer", "--wait=0")
    wait_until(lambda: firms.insurer.post("approvals_list", state="pending"), "review")
    (review,) = firms.insurer.post("approvals_list", state="pending")
    firms.insurer.approve(review)
    wait_until(lambda: "running" in firms.broker.run("deploy", "status", "claims").stdout, "update")


def test_claim_of_an_sdk_client_is_paid_after_25_days_of_kills_and_a_deployment(firms, monkeypatch):
    monkeypatch.setenv("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")  # or its import warns
    customer = Customer(firms.broker)
    parts = [{"data": {"number": "C-25", "iban": PAYMENT[0]}}, REPORT]
    with firms.shopb.killed():
        task = customer.send(messageId="claim", parts=parts)
        job = task.id
        wait_until(lambda: len(firms.sent(job)) == 2, "requests for quotes")
    firms.play(job, until=lambda task: task["question"])
    with firms.broker.killed():
        firms.shift(3 * DAY_S)
    deploy_fixed_wording(firms)
    assert customer.get(job).status.message.parts[0].text == "Repair at shopa/garage for 1250.00?"
    customer.send(messageId="yes", taskId=job, contextId=task.context_id, parts=[{"text": "yes"}])
    firms.play(job, until=lambda _: firms.decision(job))
    with firms.insurer.killed():
        firms.shift(3 * DAY_S)
    firms.play(job, until=lambda _: firms.is_in_repair(job))
    firms.report_repair(job, firms.shopb)  # the other shop cannot have the claim paid
    with firms.shopa.killed(), firms.insurer.killed():
        firms.shift(19 * DAY_S)
    assert firms.sent(job) == ["quote", "quote", "book"]
    firms.bank.mood = "hanging"
    firms.report_repair(job)
    wait_until(lambda: job in firms.bank.posts, "payment")
    with firms.insurer.killed():
        firms.bank.mood = "well"
    ended = firms.ended(job)
    assert ended["outcome"] == "completed", ended
    assert customer.get(job).artifacts[0].parts[0].data.string_value == f"for {job}"
    assert (ended["updated_ms"] - ended["created_ms"]) // (1_000 * DAY_S) == 25
    assert firms.sent(job) == ["quote", "quote", "book", "pay", "pay"]
    assert (firms.bank.payments[job], firms.is_booked(job)) == (PAYMENT, True)


def interrupt(firms, job, ending):
    if ending == "cancel":
        firms.broker.post("task_cancel", task_id=job)
    else:
        firms.shift(LIFE_S + 1)
        # The node looks for expired tasks once a minute, and when a new task is due to expire.
        firms.insurer.post("task_send", target="self/claims", text="no claim", expires_s=1)


def result_of(firms, job):
    """Wait for the end of `job`, and say what has become of it."""
    task = firms.ended(job)
    if task["outcome"] == "unknown":
        return "unknown"
    facts = task["outcome"], firms.is_booked(job), job in firms.bank.payments
    assert facts in (("completed", True, True), ("failed", False, False)), task
    return "paid" if firms.is_booked(job) else "undone"


@ENDINGS
def test_claim_is_undone_or_paid_if_it_ends_before_any_of_its_calls(firms, ending):
    results = []
    for number in itertools.count():
        job = firms.claim(f"hold-{number}", expires_s=LIFE_S)
        if firms.play(job, until=lambda _: firms.is_held(job))["final"]:  # noqa: B023
            break
        before = firms.sent(job)
        interrupt(firms, job, ending)
        results.append(result_of(firms, job))
        later = firms.sent(job)
        for sent in before:
            later.remove(sent)
        print(number, before, later, results[-1])
        # `request_all` cannot return the result of the only shop that it has asked.
        assert (results[-1] == "unknown") == (before == ["quote"]), (number, before)
        # In tier 2, a step that has begun may still finish. Here, that ends the claim.
        is_in_step = firms.tier == 2 and results[-1] == "paid"
        assert later in ([], ["pay"] if is_in_step else ["unbook"]), (number, before)
    assert result_of(firms, job) == "paid"
    assert results.count("undone") >= 10


@ENDINGS
@pytest.mark.parametrize("wait", ["reply", "decision", "repair"])
def test_claim_is_undone_if_it_ends_while_it_waits_for_a_person(firms, ending, wait):
    job = firms.claim("C-1", expires_s=LIFE_S)
    is_waiting = {
        "reply": lambda task: task["question"],
        "decision": lambda _: firms.decision(job),
        "repair": lambda _: firms.is_in_repair(job),
    }
    firms.play(job, until=is_waiting[wait])
    interrupt(firms, job, ending)
    assert result_of(firms, job) == "undone"
    assert firms.sent(job)[2:] == (["book", "unbook"] if wait == "repair" else [])
    assert firms.decision(job) is None


@ENDINGS
@pytest.mark.parametrize("request_count", [2, 3], ids=["quote", "booking"])
def test_claim_is_undone_or_unknown_if_it_ends_while_the_shop_is_off(firms, ending, request_count):
    if request_count == 3:
        job = firms.claim("C-2", expires_s=LIFE_S)
        firms.play(job, until=lambda _: firms.decision(job))
    with firms.shopa.killed():
        if request_count == 2:
            job = firms.claim("C-2", expires_s=LIFE_S)
        firms.play(job, until=lambda _: len(firms.sent(job)) == request_count)
        interrupt(firms, job, ending)
    # The shop answers a cancellation when it is back. An expired request has no receipt.
    assert result_of(firms, job) in (["undone"] if ending == "cancel" else ["undone", "unknown"])
    assert firms.sent(job)[request_count:] in ([], ["unbook"])


@ENDINGS
@pytest.mark.parametrize("mood", ["hanging", "dropping", "garbling"])
def test_outcome_is_unknown_if_claim_ends_after_the_bank_may_have_paid(firms, ending, mood):
    job = firms.claim("C-3", expires_s=LIFE_S)
    firms.bank.mood = mood
    try:
        firms.play(job, until=lambda _: job in firms.bank.posts)
        interrupt(firms, job, ending)
        assert result_of(firms, job) == "unknown"
    finally:
        firms.bank.mood = "well"
    assert not firms.is_booked(job)
