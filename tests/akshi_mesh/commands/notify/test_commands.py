"""`notify set` on a running node. Messages are ten seconds apart."""

import json

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.notify.webhook_receiver import receiver  # noqa: F401 - a fixture
from tests.promises import world
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow


def test_webhook_is_notified_of_question_and_end_of_long_task(receiver, tmp_path):  # noqa: F811
    (source := tmp_path / "guide.py").write_text(
        'def answer(task):\n    return task.ask("Which city?").text\n'
    )
    config = (
        '[dashboard]\nenabled = false\npublic_url = "n.example"\n[notify]\nlong_task_secs = 1\n'
    )

    def told():
        return json.loads(receiver.got.get(timeout=world.WAIT_S)[1])

    with (
        world.directory() as directory,
        world.running(node := world.node(directory, "n", config + world.agent("guide", source))),
    ):
        before = (node.home / "runtime.toml").read_text()
        with reserved_port() as closed:
            nowhere = f"http://127.0.0.1:{closed.getsockname()[1]}/topic"
            assert "cannot be reached" in node.type("notify", "set", "--webhook", nowhere).err
        assert (node.home / "runtime.toml").read_text() == before
        node.must("notify", "set", "--webhook", receiver.url, "--name", "server")
        assert told()["title"] == "Test"
        task = node.process.client.call(tasks.send, "self/guide", "Weather", context_id="trip")
        asks = told()
        assert asks["url"] == "https://n.example/open/chat/self/guide?c=trip"
        assert asks["text"] == f"server: guide asks you: Which city?\n{asks['url']}"
        node.must("task", "reply", task["id"], "Graz")
        ends = told()
        assert ends["text"].startswith("server: guide has finished “Weather”")
        assert (ends["ids"], ends["task_ids"]) == ([], [task["id"]])
        assert "/topic" not in node.must("audit", "tail", "--json").out
        node.must("notify", "off")
        assert "no notifications are set up" in node.type("notify", "test").err
