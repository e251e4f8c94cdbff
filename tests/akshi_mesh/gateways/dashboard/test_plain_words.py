"""Messages have no codes for programs, keep names as they are, and say what happened."""

import json
import re
from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.gateways.dashboard.wording import capability, reason
from sandbox.errors import MissingRight
from tests.akshi_mesh.gateways.dashboard.approval_requests import HASH, api_with, question
from tests.akshi_mesh.gateways.dashboard.pages.world import RECORD, TASK, TASK_INFO, hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import serving


@pytest.mark.parametrize(
    ("why", "shown"),
    [
        ("budget-exceeded: budget_exceeded: 1EUR a day", "1EUR a day"),
        ("Refused: not-allowed: kill_switch: halted", "Refused: halted"),
        ("approval-timeout: approval_timeout: nobody answered", "nobody answered"),
        ("approval-denied: approval_denied", "the request was denied"),
        ("approval-denied: not now", "the request was denied: not now"),
        ("unknown: kill_switch: interrupted", "the outcome is unknown: interrupted"),
        ('bob says "unavailable: no route"', 'bob says "no route"'),
        ('bob says "not-allowed: no_budget_configured: none"', 'bob says "none"'),
        ("its price is unknown: enter it", "its price is unknown: enter it"),
        ("no file /not-allowed: it is gone", "no file /not-allowed: it is gone"),
    ],
)
def test_reason_has_no_codes(why, shown):
    assert reason(why) == shown
    assert reason(shown) == shown


@pytest.mark.parametrize(
    ("right", "shown"),
    [
        ("http_fetch", "the web"),
        ("http_fetch:public web", "the public web"),
        ("http_fetch:GET a.example/v1", "web access to a.example/v1 for GET requests"),
        ("http_fetch:private 10.0.0.1", "web access to the private address 10.0.0.1"),
        ("filesystem:/srv/notes", "the folder /srv/notes"),
        ("a2a:bob/*", "the agents bob/*"),
        ("journal:stock", "the journal stock"),
    ],
)
def test_permission_is_named_in_ordinary_words(right, shown):
    assert capability(right) == shown


async def test_failed_model_test_has_no_code():
    api = hostile_node()
    failed = SimpleNamespace(name="paid", ok=False, why="kill_switch: all paid actions are halted")
    api.changed[inference.check] = [failed]
    async with serving(api) as browser:
        await browser.log_in()
        reply = await browser.ask("/models/paid/test", form={"csrf": await browser.csrf("/tasks")})
    assert "failed the test: all paid actions are halted" in reply.text


async def test_rows_of_equal_requests_name_their_tasks_and_senders():
    asked = json.dumps({"url": "https://a.example/", "method": "POST"})
    first = question("http-fetch.fetch", asked, id="apr-01", task_id="11" * 32)
    second = first | {"id": "apr-02", "task_id": "22" * 32, "client": "shop"}
    api = api_with(first, second)
    api.changed[tasks.get] = {"created_ms": 0, "title": "order nails"}
    async with serving(api) as browser:
        await browser.log_in()
        for path in ("/approvals", "/approvals/self/apr-01"):
            text = (await browser.ask(path)).text
            assert "For you, in the task 11111111: “order nails”" in text
            assert "For shop, in the task 22222222: “order nails”" in text


async def test_heading_of_a_decision_is_its_quoted_summary():
    decision = question("task.decide", "Ship <b>3</b>?” Yes", "null", capability="decision")
    async with serving(api_with(decision)) as browser:
        await browser.log_in()
        text = (await browser.ask("/approvals/self/apr-01")).text
    (heading,) = re.findall(r"<h1[^>]*>(.*?)</h1>", text)
    assert heading.startswith("“Ship &lt;b&gt;3")
    assert heading.count("”") == 1, "the agent cannot close the quotation"
    assert "which the node has not checked" in text


@pytest.mark.parametrize(
    ("allowed", "is_shown"),
    [
        ("private http://localhost:81", False),
        ("private GET,POST http://localhost:81", False),
        ("http://localhost:81", True),
        ("private GET http://localhost:81", True),
        ("private http://localhost:81/only", True),
    ],
)
async def test_refusal_has_no_notice_once_a_wider_rule_covers_the_call(allowed, is_shown):
    api = hostile_node()
    missing = MissingRight("clerk", "http_fetch", "POST http://localhost:81", "endpoints")
    api.changed[audit.tail] = [RECORD | {"detail": str(missing)}]
    caps = api.changed[agents.caps]
    api.changed[agents.caps] = replace(caps, capabilities={"http_fetch": [allowed]})
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask("/agents/clerk")).text
    assert ("may not use web access to the private address" in text) == is_shown


@pytest.mark.parametrize(
    ("why", "shown"),
    [
        ("no such file", "No such file"),
        ("broken.py: line 1", "broken.py: line 1"),
        ("did:key:z6Mk is unknown", "did:key:z6Mk is unknown"),
        ("clerk is busy", "clerk is busy"),
    ],
)
async def test_message_is_capitalized_unless_it_starts_with_a_name(why, shown):
    api = hostile_node()
    api.changed[tasks.send] = BadRequest(why)
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "text": "hi"}
        assert f">{shown}<" in (await browser.ask("/tasks", form=form)).text


@pytest.mark.parametrize(
    ("state", "is_final", "said"),
    [
        ("TASK_STATE_CANCELED", True, "Cancelled."),
        ("TASK_STATE_WORKING", False, "may still finish"),
        ("TASK_STATE_FAILED", True, "had already ended (failed)"),
    ],
)
async def test_stop_reports_the_state_of_the_task(state, is_final, said):
    api = hostile_node()
    api.changed[tasks.cancel] = TASK_INFO | {"state": state, "final": is_final}
    async with serving(api) as browser:
        await browser.log_in()
        await browser.ask(f"/tasks/{TASK}/cancel", form={"csrf": await browser.csrf("/tasks")})
        assert said in (await browser.ask("/tasks")).text


@pytest.mark.parametrize(
    ("answer", "closed", "status"),
    [
        ("allow", {"state": "used"}, 303),
        ("deny", {"state": "denied"}, 303),
        ("always", {"state": "used", "always": "a.org"}, 303),
        ("deny", {"state": "used"}, 403),
        ("allow", {"state": "expired"}, 403),
        ("allow", {"state": "used", "hash": "cd" * 32}, 403),
        ("always", {"state": "used"}, 403),
        ("private", {"state": "used"}, 403),
    ],
)
async def test_late_answer_fails_unless_the_request_has_that_answer(answer, closed, status):
    api = api_with(question("journal.append", "", "milk", **closed))
    api.changed[approvals.answer] = api.changed[approvals.always] = Denied("it is closed")
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf(), "hash": HASH, "answer": answer}
        assert (await browser.ask("/approvals/self/apr-01", form=form)).status == status


async def test_queue_beside_a_request_tells_requests_to_one_host_apart():
    requests = []
    for number in (1, 2):
        url = f"https://a.example/orders/{number}"
        asked = json.dumps({"url": url, "method": "DELETE"})
        requests.append(question("http-fetch.fetch", asked, target=url, id=f"apr-0{number}"))
    async with serving(api_with(*requests)) as browser:
        await browser.log_in()
        text = (await browser.ask("/approvals/self/apr-01")).text
    queue = text.partition('class="queue"')[2].partition("</ol>")[0]
    assert re.findall(r"DELETE request to ([\w./]+)", queue) == [
        "a.example/orders/1",
        "a.example/orders/2",
    ]


@pytest.mark.parametrize("path", ["/audit", "/agents/clerk", f"/tasks/{TASK}"])
async def test_refused_call_shows_its_reason_without_the_code(path):
    api = hostile_node()
    refusal = {"event": "refused", "function": "inference.prompt", "code": "budget-exceeded"}
    line = RECORD | refusal | {"facts": {}, "detail": "budget_exceeded: nothing is left"}
    api.changed[audit.tail] = api.changed[audit.of_tasks] = [line]
    api.changed[audit.extent] = {"first": 1, "last": 1, "records": 1}
    api.changed[audit.last_check] = None
    async with serving(api) as browser:
        await browser.log_in()
        text = (await browser.ask(path)).text
    assert "nothing is left" in text
    assert "budget_exceeded" not in text


@pytest.mark.parametrize(
    ("missing", "shown"),
    [
        (MissingRight("clerk", "http_fetch"), "clerk lacks the permission “Web”"),
        (
            MissingRight("clerk", "http_fetch", "GET https://a.org", "endpoints"),
            "GET https://a.org is not allowed for clerk",
        ),
        (
            MissingRight("clerk", "filesystem", "/notes", "filesystem", "writable"),
            "/notes is not writable for clerk",
        ),
    ],
)
def test_missing_permission_is_named_as_on_the_page_of_its_agent(missing, shown):
    assert reason(f"capability-denied: {missing}") == shown


@pytest.mark.parametrize(
    ("state", "said"), [("withdrawn", "was withdrawn"), ("expired", "expired")]
)
async def test_late_answer_says_that_it_had_no_effect(state, said):
    request = question("task.decide", "Ship?", "null", capability="decision") | {"state": state}
    api = api_with(request)
    api.changed[approvals.answer] = Denied(f"approval apr-01 is {state}")
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf(), "hash": HASH, "answer": "allow"}
        page = await browser.ask("/approvals/self/apr-01", form=form)
    assert f"your answer had no effect, because the request {said}" in page.text
