"""Messages have no codes for programs, keep names as they are, and say what happened."""

import json
import re

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.gateways.dashboard.wording import reason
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
        ("no file /not-allowed: it is gone", "no file /not-allowed: it is gone"),
    ],
)
def test_reason_has_no_codes(why, shown):
    assert reason(why) == shown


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
