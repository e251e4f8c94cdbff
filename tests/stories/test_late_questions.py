"""The assistant passes an answer only to the delegated question that the owner was shown."""

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.wording import describe_request
from akshi_mesh.features.task import operations as tasks
from sandbox.rules.origins import with_origin
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow

CLERK = """
def answer(task):
    if task.text != "tidy":
        return f"did {task.text}"
    archive = task.ask("Archive?").text
    if archive != "skip":
        return f"archive: {archive}"
    return f"delete: {task.ask('Delete?').text}"
"""
# It leaves the first job running, as the assistant does when the other node is offline.
FRONT = """
import akshi
from akshi_assistant.tools.grants import Grants

def answer(task):
    if task.text == "tidy":
        return akshi.a2a.send("self/clerk", "tidy", continues=True)
    return akshi.Assistant("Help.", tools=Grants.of_task().tools()).run(task)
"""
AGENTS = """
[[agents]]
name = "clerk"
source = "../clerk.py"
[[agents]]
name = "front"
source = "../front.py"
labels = false
capabilities = { a2a = true, inference = true }
approval = { a2a = true, inference = false }
peers = { allowed = ["self/clerk"] }
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory, obedient_model() as model:
        (directory / "clerk.py").write_text(CLERK)
        (directory / "front.py").write_text(FRONT)
        node = world.node(directory, "ann", model.route + AGENTS)
        with world.running(node):
            node.wait_agents_ready()
            yield node


class Chat:
    """A conversation in which the clerk's first question has been posted."""

    def __init__(self, node, name):
        self.node = node
        self.name = name
        self.subtask = self.finish(self.send({"text": "tidy"}))
        wait_until(self.posts, "the first question")

    def call(self, *args, **kwargs):
        return self.node.process.client.call(*args, **kwargs)

    def send(self, *parts):
        return self.call(tasks.send, "self/front", parts=list(parts), context_id=self.name)["id"]

    def pass_on(self, message, *parts, **options):
        text = call("ask_agent", agent="self/clerk", message=message, **options)
        return self.send(*parts, {"text": text})

    def posts(self):
        turns = self.call(tasks.turns, "self/front", self.name)
        return [turn for turn in turns if turn["kind"] == "post"]

    def requests(self, task_id):
        pending = (info for info in self.call(approvals.list_) if info["state"] == "pending")
        return [info for info in pending if info["task_id"] == task_id]

    def finish(self, task_id):
        """Approve a task's requests, and return its answer."""

        def has_ended():
            for request in self.requests(task_id):
                self.node.type("approvals", "approve", request["id"], "--yes")
            return self.call(tasks.get, task_id)["final"]

        wait_until(has_ended, "the answer")
        return self.call(tasks.get, task_id)["text"]

    def skip_to_second_question(self):
        self.call(tasks.reply, self.subtask, "skip")
        wait_until(lambda: len(self.posts()) == 2, "the second question")


def test_approval_shows_the_question_and_the_turn_replays(node):
    chat = Chat(node, "shown")
    task_id = chat.pass_on("yes")
    wait_until(lambda: chat.requests(task_id), "the request")
    assert "Archive?" in str(describe_request(chat.requests(task_id)[0]).parts)
    assert not chat.requests(task_id)[0]["is_public"]  # a notification must not quote it
    node.process.kill()
    node.start()
    assert chat.finish(task_id) == "archive: yes"


@pytest.mark.parametrize("restarts", [False, True])
def test_answer_is_refused_if_the_question_changes_before_the_approval(node, restarts):
    chat = Chat(node, f"changed {restarts}")
    task_id = chat.pass_on("yes")
    wait_until(lambda: chat.requests(task_id), "the request")
    chat.skip_to_second_question()
    if restarts:
        node.process.kill()
        node.start()
    assert "another question" in chat.finish(task_id)
    assert chat.finish(chat.pass_on("no")) == "delete: no"


def test_answer_that_quotes_an_earlier_question_is_refused(node):
    chat = Chat(node, "quoted")
    chat.skip_to_second_question()
    first, second = (with_origin({"text": "> ?"}, post["task_id"]) for post in chat.posts())
    assert "another question" in chat.finish(chat.pass_on("yes", first))
    assert chat.finish(chat.pass_on("no", second)) == "delete: no"


def test_new_job_leaves_the_question_open(node):
    chat = Chat(node, "job")
    assert chat.finish(chat.pass_on("count", is_new_job=True)) == "did count"
    assert chat.finish(chat.pass_on("yes")) == "archive: yes"
