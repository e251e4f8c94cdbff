"""Each interface refuses a message ID whose task was deleted, on a real node."""

from contextlib import closing

import httpx
import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.home import Home
from sync.clock import DAY_MS
from sync.storage.database import Database
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow("processes")

GONE = "result is no longer stored"


def test_repeat_after_retention_is_refused_by_each_interface():
    with world.directory() as at:
        (at / "clerk.py").write_text("def answer(task):\n    return task.text\n")
        config = "[clients]\nport = 0\n" + world.agent("clerk", at / "clerk.py")
        with world.running(node := world.node(at, "office", config)):
            token = node.process.client.call(clients.add, "shop", allow=["a2a:self/clerk"]).token

            def by_command():
                return node.type("task", "send", "self/clerk", "tea", "--id", "PO-1")

            def by_client():
                return node.process.client.ask("self/clerk", "tea", message_id="PO-2")

            def urls():
                return node.process.client.call(clients.list_)[0].urls

            def by_gateway():
                wait_until(urls, "the gateway")
                message = {"messageId": "PO-3", "role": "ROLE_USER", "parts": [{"text": "tea"}]}
                return httpx.post(
                    f"{urls()[0]}/message:send",
                    json={"message": message},
                    headers={"authorization": f"Bearer {token}", "a2a-version": "1.0"},
                    timeout=WAIT_S,
                    trust_env=False,
                )

            def in_bulk():
                message = tasks.BulkMessage("PO-4", [{"text": "tea"}])
                return node.process.client.call(tasks.send_many, "self/clerk", [message])["tasks"][
                    0
                ]

            def value_of(sql):
                path = str(Home(node.home).database_path)
                with closing(Database.open(path, schemas=())) as database, database.transaction():
                    return database.value(sql)

            assert (by_command().code, by_client(), by_gateway().status_code) == (0, "tea", 200)
            node.process.client.task(in_bulk()["id"]).result(wait_s=WAIT_S)
            # These generate their IDs.
            node.must("task", "send", "self/clerk", "tea")
            node.process.client.ask("self/clerk", "tea")
            (at / "inputs.txt").write_text("tea\n")
            node.must("task", "map", "self/clerk", str(at / "inputs.txt"), "--output", f"{at}/out")
            last = node.process.client.send("self/clerk", "tea")
            last.result(wait_s=WAIT_S)

            node.process.stop()
            value_of(f"UPDATE tasks_sent SET ended_ms = ended_ms - {8 * DAY_MS}")
            node.start()
            wait_until(lambda: "PO-1" in by_command().err, "the deletion of the tasks")

            refused = by_command()
            assert refused.code
            assert GONE in refused.err
            with pytest.raises(Denied, match=GONE) as denied:
                by_client()
            assert denied.value.may_have_run
            response = by_gateway()
            assert response.status_code == 400
            assert GONE in response.text
            assert "PO-3" in response.text
            assert in_bulk()["status"] == "unknown"
            node.process.stop()
            assert value_of("SELECT count(*) FROM tasks_used_ids") == 4
            assert value_of("SELECT count(*) FROM tasks_sent") == 0
