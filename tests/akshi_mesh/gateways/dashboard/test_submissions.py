"""Each form has its effect once, however often the browser sends it."""

import re
from dataclasses import replace

import pytest
import trio
import trio.testing
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.invite import operations as invite
from akshi_mesh.features.task import operations as task
from akshi_mesh.gateways.dashboard import server, submissions
from akshi_mesh.gateways.dashboard.submissions import FormAnswer, Submissions
from akshi_mesh.gateways.dashboard.view import HERE, Post
from tests.akshi_mesh.gateways.dashboard.pages.world import LINE, TASK_INFO, hostile_node
from tests.akshi_mesh.gateways.dashboard.serving import serving

ORDER = {"target": "clerk", "text": "delete\r\nit"}


def count(api, operation):
    return sum(name == operation.name for name, _ in api.calls)


async def test_every_form_submitted_twice_has_one_effect(monkeypatch):
    """Each handler is replaced with one that counts, so the test covers forms added later."""
    for template in (HERE / "templates").iterdir():
        for form in re.findall(r'<form [^>]*method="post".*?</form>', template.read_text(), re.S):
            assert "ui.csrf()" in form, template.name
    handled = []

    async def handler(view):
        handled.append(view.here)
        return view.go(f"/tasks/{len(handled)}")

    posts = [(route, post) for route, post in server.ROUTES if isinstance(post, Post)]
    others = [found for found in server.ROUTES if found not in posts]
    counting = [(route, replace(post, page=handler)) for route, post in posts]
    monkeypatch.setattr(server, "ROUTES", (*counting, *others))
    async with serving(hostile_node(), DashboardConfig(port=0, rate_limit_burst=1_000)) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks")}
        for route, _ in posts:
            path = re.sub(r"\{.*?\}", "x", route.path)
            first = await browser.ask(path, form=form)
            assert await browser.ask(path, form=form) == first
    assert handled == [route.path for route, _ in posts]


async def test_new_page_or_new_input_is_a_new_submission():
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), **ORDER}
        renewed = form | {"csrf": await browser.csrf("/tasks")}
        for sent in (form, form, form | {"text": "keep it"}, renewed, form):
            assert (await browser.ask("/tasks", form=sent)).status == 303
    assert count(api, task.send) == 3


async def test_reloaded_invitation_is_the_same_one_and_stays_in_its_session():
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "hours": "24"}
        for _ in range(2):
            assert LINE in (await browser.ask("/peers/invite", form=form)).text
        browser.cookie = ""
        await browser.log_in()
        assert (await browser.ask("/peers/invite", form=form)).status == 403
    assert count(api, invite.make) == 1


async def test_repeat_shows_the_message_that_an_abandoned_page_consumed():
    async with serving(hostile_node()) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks")}
        for _ in range(2):
            await browser.ask("/peers/invite/ab12/undo", form=form)
            assert 'id="flash"' in (await browser.ask("/tasks")).text


@pytest.mark.parametrize("path", ["/tasks", "/chat/self/clerk"])
async def test_refused_form_keeps_its_text_and_can_be_sent_again(path):
    api = hostile_node()
    api.changed[task.send] = BadRequest("not today")
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), **ORDER}
        assert "delete\nit" in (await browser.ask(path, form=form)).text
        api.changed[task.send] = TASK_INFO
        assert (await browser.ask(path, form=form)).status == 303


@pytest.mark.parametrize(
    ("response", "runs"),
    [
        (Response(status_code=303), 1),
        (Response(status_code=400), 1),
        (Response(headers={"content-disposition": "attachment"}), 3),
    ],
)
async def test_repeat_waits_for_the_running_submission(response, runs):
    known = Submissions()
    may_end = trio.Event()
    started = []
    statuses = []

    async def handle():
        started.append(True)
        await may_end.wait()
        return FormAnswer(response, "")

    async def submit():
        statuses.append((await known.once("/", [], handle)).response.status_code)

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(submit)
        await trio.testing.wait_all_tasks_blocked()
        assert (len(started), statuses) == (1, [])
        may_end.set()
    assert (len(started), statuses) == (runs, [response.status_code] * 3)


async def accept():
    return FormAnswer(Response(status_code=303), "")


async def test_interrupted_submission_is_not_run_again():
    known = Submissions()
    with trio.move_on_after(0):
        await known.once("/", [], trio.sleep_forever)
    assert await known.once("/", [], accept) is None


async def test_old_submissions_lose_their_answers_and_then_their_place(monkeypatch):
    monkeypatch.setattr(submissions, "ANSWERS_MAX", 1)
    monkeypatch.setattr(submissions, "SUBMISSIONS_MAX", 2)
    known = Submissions()
    for url in ("/a", "/b", "/c"):
        await known.once(url, [], accept)
    assert await known.once("/b", [], accept) is None
    assert await known.once("/c", [], trio.sleep_forever) is not None
    assert await known.once("/a", [], accept) is not None
