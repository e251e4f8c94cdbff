"""Task handles, files, `request_all` and feed positions, among real nodes."""

import hashlib
import random
import signal
import socket
import subprocess
import sys
from contextlib import closing, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace

import anyio
import pytest

from akshi_mesh import client
from akshi_mesh.client import TaskState, connect
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.gateways.partner_agents import PLAIN, QUERY, SALES
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

HASHER = """
import hashlib

import akshi


def answer(task):
    content = akshi.files.read(task.parts[1])
    return {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
"""
SENDER = """
import sys

from akshi_mesh.client import connect

with connect(home=sys.argv[1]) as node:
    print(node.send("west/hasher", {"job": 1}, files=[sys.argv[2]], expires_s=600).id)
"""


@dataclass
class Digest:
    size: int
    sha256: str


@dataclass
class Units:
    units: int


@pytest.fixture(scope="module")
def mesh():
    """A hub, and three nodes with the tag `clinics`. All but `west` also have the tag `near`."""
    with world.directory() as parent:
        agents = {}
        for name, source in {"sales": SALES, "plain": PLAIN, "hasher": HASHER}.items():
            (parent / f"{name}.py").write_text(source)
            agents[name] = world.agent(name, parent / f"{name}.py")
        hub = world.node(parent, "hub", "[clients]\nport = 0\n")
        north = world.node(parent, "north", agents["sales"] + agents["plain"])
        south = world.node(parent, "south", agents["sales"])
        west = world.node(parent, "west", agents["sales"] + agents["hasher"])
        with world.running(hub, north, south, west):
            for clinic in (north, south, west):
                hub.trust(clinic, address=False)
                clinic.trust(hub, "a2a:*")
                near = () if clinic is west else ("--tag", "near")
                hub.must("trust", "add", clinic.process.name, "--tag", "clinics", *near)
            yield SimpleNamespace(hub=hub, west=west)


@pytest.fixture
def node(mesh):
    with connect(home=mesh.hub.home) as node:
        yield node


@contextmanager
def west_stopped(mesh):
    def is_unlinked():
        peers = mesh.hub.process.client.call(node_api.peers)
        return all(peer["state"] != "linked" for peer in peers if peer["did"] == mesh.west.did)

    mesh.west.process.stop()
    try:
        world.wait_until(is_unlinked, "the link to end")
        yield
    finally:
        mesh.west.start()


def with_token(mesh, allow):
    (added,) = mesh.hub.must("client", "add", "app", "--allow", allow, "--json").objects
    return connect(added["mcp_url"].removesuffix("/mcp"), token=added["token"])


def test_another_process_gets_result_of_file_sent_to_offline_peer(mesh, node, tmp_path):
    content = random.Random(1).randbytes(5_000_000)
    (path := tmp_path / "scan.bin").write_bytes(content)
    with west_stopped(mesh):
        argv = (sys.executable, "-c", SENDER, mesh.hub.home, path)
        task = node.task(subprocess.check_output(argv, text=True).strip())
        path.unlink()
        assert task.state() is TaskState.SUBMITTED
        assert 540_000 < task.info()["expires_ms"] - task.info()["created_ms"] <= 600_000
        with pytest.raises(TimeoutError) as timeout:
            task.result(wait_s=0.01)
    assert timeout.value.task_id == task.id
    assert not isinstance(timeout.value, client.OperatorError)
    digest = Digest(len(content), hashlib.sha256(content).hexdigest())
    assert task.result(returns=Digest, wait_s=world.WAIT_S) == digest


def test_request_all_cancels_the_task_of_a_stopped_node(mesh, node):
    def request_all(wait_s):
        return node.request_all("@clinics/sales", QUERY, returns=Units, wait_s=wait_s)

    everyone = dict.fromkeys(["north", "south", "west"], Units(26))
    assert request_all(world.WAIT_S) == everyone
    with west_stopped(mesh):
        for wait_s in (1, 5, 30):  # a busy machine may need the longer deadlines
            answers = request_all(wait_s)
            timeout = answers.pop("west")
            if not any(isinstance(answer, client.Error) for answer in answers.values()):
                break
    assert answers == {"north": Units(26), "south": Units(26)}
    assert (type(timeout), timeout.may_have_run) == (client.TaskTimeout, False)
    assert (
        299_000 < timeout.task["expires_ms"] - timeout.task["created_ms"] <= (300 + wait_s) * 1000
    )
    assert request_all(world.WAIT_S) == everyone  # an earlier task would have arrived by now
    assert node.task(timeout.task_id).state() is TaskState.CANCELED
    received = mesh.west.process.client.call(tasks.list_, agent="sales", limit=100)
    assert timeout.task_id not in [task["id"] for task in received]


def test_task_that_left_for_a_silent_peer_may_have_run(mesh, node):
    node.request("west/sales", QUERY)
    mesh.west.process.process.send_signal(signal.SIGSTOP)
    try:
        while_linked, after_link = (node.send("west/sales", QUERY) for _ in range(2))
        while_linked.cancel()
    finally:
        mesh.west.process.kill()
    with west_stopped(mesh):
        after_link.cancel()
        for task in (while_linked, after_link):
            with pytest.raises(client.NotCompleted) as canceled:
                task.result()
            assert canceled.value.may_have_run


def test_request_all_reports_each_nodes_own_error(node):
    def request_all(agent, data, **options):
        return node.request_all(f"@near/{agent}", data, wait_s=world.WAIT_S, **options).values()

    asking, without_agent = request_all("plain", None, metadata={"do": "ask"})
    assert (type(asking), asking.may_have_run) == (client.InputRequired, True)
    assert (type(without_agent), without_agent.may_have_run) == (client.NotCompleted, False)
    assert "canceled" in asking.hint
    task = node.task(asking.task["id"])
    world.wait_until(lambda: task.state() is TaskState.CANCELED, "the cancellation")
    assert set(map(type, request_all("sales", {}))) == {client.InvalidInput}
    assert set(map(type, request_all("sales", QUERY, returns=Digest))) == {client.InvalidResult}


def test_request_all_reports_that_unsent_tasks_did_not_run(node):
    too_large = {"note": "x" * 100_000}
    refused = node.request_all("@near/sales", QUERY, wait_s=world.WAIT_S, metadata=too_large)
    assert [error.may_have_run for error in refused.values()] == [False, False]


def test_task_for_an_unknown_peer_did_not_run(node):
    with pytest.raises(client.BadRequest) as refused:
        node.request("nobody/sales", QUERY)
    assert not refused.value.may_have_run


def test_request_all_shares_one_upload(node, tmp_path):
    (path := tmp_path / "a.bin").write_bytes(bytes(100_000))
    answers = node.request_all(
        "@near/sales", QUERY, files=[path], returns=Units, wait_s=world.WAIT_S
    )
    assert list(answers.values()) == [Units(26)] * 2


@pytest.mark.parametrize(
    ("target", "wait_s", "why"),
    [
        ("@nobody/sales", 1, "no node has the tag"),
        ("north/sales", 1, "@TAG/AGENT"),
        ("@near", 1, "agent name"),
        ("@near/sales", float("inf"), "wait_s"),
    ],
)
def test_request_all_needs_a_matching_tag_and_a_deadline(node, target, wait_s, why):
    with pytest.raises(client.UsageError, match=why) as refused:
        node.request_all(target, QUERY, wait_s=wait_s)
    assert not refused.value.may_have_run


def test_token_reaches_only_its_own_nodes_and_tasks(mesh, node):
    with with_token(mesh, "a2a:north/sales") as app:
        with pytest.warns(RuntimeWarning, match="left out") as warned:
            answers = app.request_all("@clinics/sales", QUERY, returns=Units, wait_s=world.WAIT_S)
        assert answers == {"north": Units(26)}
        assert warned[0].filename == __file__
        owners = app.task(node.send("north/sales", QUERY).id)
        for use in (owners.result, owners.cancel):
            with pytest.raises(client.NotFound):
                use()
    with with_token(mesh, "a2a:@clinics/sales") as app:
        for target in ("@clinics/sales", "@nobody/sales"):
            with pytest.raises(client.NotFound, match="not allowed"):
                app.request_all(target, QUERY, wait_s=1)


def test_send_passes_a_string_as_text_and_other_values_as_data(node):
    for message in ("[1]", [1], None, "x" * 100_000):
        assert node.send("north/plain", message).result() == message
    assert node.send("north/plain", "[1]").result(returns=list[int]) == [1]
    assert node.send("north/plain", "ask", on_question=str.upper).result() == {"reply": "WHICH?"}


def test_files_travel_beside_a_message_of_any_size(node, tmp_path):
    paths = [tmp_path / f"{number:0200}.txt" for number in range(63)]
    for number, path in enumerate(paths):
        path.write_bytes(bytes(number))
    expected = [client.ResultFile(path.name, "text/plain", path.read_bytes()) for path in paths]
    for message in ("x" * 59_000, ["x" * 49_000]):
        task = node.send("north/plain", message, files=paths)
        assert (task.result(), task.files()) == (message, expected)
    options = {"files": paths[5:6], "expires_s": 600}
    assert node.request("west/hasher", {}, **options)["size"] == 5
    assert '"size": 5' in node.ask("west/hasher", "hash", **options)
    assert '"size": 5' in "".join(node.stream("west/hasher", "hash", **options))


def test_compressed_file_does_not_get_the_media_type_of_its_content(node, tmp_path):
    (path := tmp_path / "sales.csv.gz").write_bytes(b"\x1f\x8b")
    (file,) = node.send("north/plain", files=[path]).files()
    assert file.media_type == "application/octet-stream"


def test_result_file_name_cannot_leave_a_folder(node):
    names = ["../../a", "/etc/b", "C:\\c", "..", "d/.."]
    parts = [{"raw": "", "filename": name} for name in names]
    files = node.task(node.call(tasks.send, "north/plain", parts=parts)["id"]).files()
    assert [file.name for file in files] == ["a", "b", "c", "file", "file"]


def test_bad_options_are_refused_before_connecting(tmp_path):
    node = client.Client(tmp_path / "no.sock", token="unused")
    for name, size in (("large", 32 << 20), ("huge", (32 << 20) + 1)):
        with (tmp_path / name).open("wb") as file:
            file.truncate(size)
    for why, options in {
        "no such file": {"files": [__file__, tmp_path / "missing"]},
        "is a directory": {"files": tmp_path},
        "32 MiB": {"files": [tmp_path / "huge"]},
        "attach 5 files": {"files": [tmp_path / "large"] * 5},
        "attach 64 files": {"files": [__file__] * 64},
        "expires_s": {"expires_s": 0},
    }.items():
        with pytest.raises(client.UsageError, match=why):
            node.send("self/any", **options)
    with pytest.raises(TypeError, match="expires"):
        node.send("self/any", expires=1)


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_async_client_has_handles_helpers_and_request_all(mesh, backend):
    async def main():
        async with connect(home=mesh.hub.home) as node:
            task = node.task((await node.send("north/plain", "echo")).id)
            with pytest.raises(client.InputRequired) as asked:
                await task.result()
            assert await node.text_of(await task.info()) == "What?"
            await task.reply(Units(3), files=[__file__], question_id=asked.value.question_id)
            assert await task.result(returns=Units) == Units(3)
            assert [file.name for file in await task.files()] == ["test_tasks.py"]
            await task.cancel()
            assert await task.state() is TaskState.COMPLETED
            assert await node.json_of(await task.info()) == '{"units": 3}'
            assert await node.data_part(1) == {"data": 1}
            answers = await node.request_all(
                "@near/sales", QUERY, returns=Units, wait_s=world.WAIT_S
            )
            assert answers == {"north": Units(26), "south": Units(26)}

    anyio.run(main, backend=backend)


def test_connect_without_with_explains_its_use(mesh):
    with pytest.raises(AttributeError, match=r"with connect\(\) as node.*node\.ask"):
        connect(home=mesh.hub.home).ask("north/plain", "hello")


@pytest.mark.parametrize("earlier", [0, 2])
async def test_follow_from_now_keeps_its_position_when_it_reconnects(mesh, node, earlier):
    journal = f"after-{earlier}"
    for _ in range(earlier):
        node.append(journal, "old")
    with closing(node.follow(journal, after="now")) as blocking:
        async with connect(home=mesh.hub.home) as other, other.follow(journal, after="now") as feed:
            feed._batches._answer._socket.shutdown(socket.SHUT_RDWR)
            node.append(journal, "new")
            assert (await anext(feed))["text"] == next(blocking)["text"] == "new"


def test_lost_position_differs_from_a_malformed_one(node):
    node.append("first", "entry")
    (entry,) = node.follow("first", wait=False)
    for after, kind in ((entry["position"], client.PositionLost), ("today", client.BadRequest)):
        with pytest.raises(client.BadRequest) as refused:
            next(node.follow("second", after=after))
        assert type(refused.value) is kind
