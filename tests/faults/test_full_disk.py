"""A full disk gives one clear error and loses no acknowledged data. Work resumes once space is
freed.
"""

import queue
import shutil
import threading
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from akshi_mesh.api.errors import ControlError
from akshi_mesh.cli.peer_rows import describe_peer
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.dashboard import operations as dashboard
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.grant import operations as grants
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.pool import operations as pool
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.trust import operations as trust
from identity.keys import SigningKey
from sync.storage.database import Database
from testnet.processes import NodeProcess, agent, mesh_journal
from tests import forks
from tests.faults.disk import Disk, OnDisk, node_on_a_disk
from tests.forks import ForkedNode
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises.world import typed
from tests.testnet.pair import conserved, is_linked, reserved_port, wait_until

pytestmark = pytest.mark.slow("processes")

SCRIBE = mesh_journal("scribe") + mesh_journal("notes") + agent("scribe", capabilities=["journal"])
WALKER = """import time, urllib.request
def answer(task):
    size = len(urllib.request.urlopen("URL/first", timeout=100).read())
    urllib.request.urlopen(f"URL/{size}")
    time.sleep(600)
"""
WALKER_TABLE = (
    mesh_journal("notes")
    + """
[[agents]]
name = "walker"
source = "SOURCE"
capabilities = { http_fetch = true }
endpoints = { allowed = ["private GET URL"] }
approval = { http_fetch = false }
"""
)
DISK_KIB = 12 * 1024
LIMIT_S = 120.0
MANY = 2_000
TASKS = 5


def test_full_disk_delays_tasks_but_loses_nothing(tmp_path: Path) -> None:
    sender = ForkedNode.create("sender", tmp_path / "sender", "")
    with node_on_a_disk(SCRIBE, kib=DISK_KIB) as (node, disk):
        try:
            _start_linked(sender, node)
            # An agent whose start cannot be recorded is stopped, and its tasks fail with that
            # reason.
            wait_until(
                lambda: node.client.call(node_api.status)["agents"][0]["state"] == "ready",
                LIMIT_S,
                "agent",
            )
            written = _write_until_full(node, disk)

            for number in range(TASKS):
                sender.client.call(task_operations.send, "n/scribe", f"task {number}")
            (warning,) = wait_until(lambda: _errors(node), LIMIT_S, "warning")
            assert "full" in warning
            assert "free disk space" in warning
            tasks = sender.client.call(node_api.status)["tasks"]
            assert conserved(tasks)
            assert tasks["acknowledged"] == 0
            assert is_linked(sender), "an error of a disk is no reason to hang up"
            _check_that_sender_names_the_cause(sender)

            disk.free()
            wait_until(lambda: not sender.client.call(node_api.peers)[0]["why"], LIMIT_S, "news")
            wait_until(lambda: _all_ended(sender), LIMIT_S, "end of the tasks")
            wait_until(lambda: not _errors(node), LIMIT_S, "end of the errors")
            ended = {
                (t["state"], t["why"])
                for t in sender.client.call(task_operations.list_, limit=MANY)
            }
            assert ended == {("TASK_STATE_COMPLETED", "")}
            scribed = node.client.call(journals.read, "scribe", limit=MANY)["entries"]
            assert [e["text"] for e in scribed] == [f"task {n}" for n in range(TASKS)]
            notes = node.client.call(journals.read, "notes", limit=MANY)["entries"]
            assert [e["text"] for e in notes] == written
            assert node.client.call(node_api.fsck)["ok"]
        finally:
            sender.stop()


def _check_that_sender_names_the_cause(sender: NodeProcess) -> None:
    cause = "the disk of n is full"
    wait_until(lambda: cause in sender.client.call(node_api.peers)[0]["why"], LIMIT_S, "cause")
    task = sender.client.call(task_operations.list_, limit=1)[0]["id"]
    for command in (("peers",), ("why", task), ("peers", "ping", "n")):
        said = typed(sender.home.path, *command)
        assert cause in said.out + said.err, command
    (report,) = typed(sender.home.path, "doctor", "--json").objects
    (finding,) = (found for found in report["findings"] if found["what"] == "peer n")
    assert not finding["ok"]


def test_full_node_says_that_it_is_behind_and_exports_its_records(tmp_path: Path) -> None:
    writer = ForkedNode.create("sender", tmp_path / "sender", mesh_journal("stock"))
    with node_on_a_disk(mesh_journal("stock"), kib=DISK_KIB) as (node, disk):
        try:
            _start_linked(writer, node)
            for number in range(19):
                writer.client.call(records.update, "stock", f"r{number}", {"qty": number})
            wait_until(lambda: _entries(node, "stock") == 19, LIMIT_S, "entries")
            wait_until(lambda: "up to date" in _state_of_peer(node), LIMIT_S, "comparison")
            disk.fill()
            for number in range(19, 59):
                writer.client.call(records.update, "stock", f"r{number}", {"qty": "x" * 9_000})
            wait_until(lambda: _errors(node), LIMIT_S, "warning")

            state = _state_of_peer(node)
            assert "up to date" not in state
            assert "this node's disk is full, so it accepts nothing and falls behind" in state
            stored = _entries(node, "stock")
            assert node.client.call(records.get, "stock", "r7")["record"]["value"] == {"qty": 7}
            assert node.client.call(records.history, "stock", "r7")["patches"]
            assert node.client.call(records.sum_, "stock", "qty", [["qty", "<", 3]])["sum"]
            assert len(node.client.call(records.find, "stock", [["qty", "<", 3]])["records"]) == 3
            counted = node.client.call(records.count, "stock")
            assert counted["count"] == stored < 59
            assert "disk is full" in counted["notes"][-1]["text"]
            target = tmp_path / "stock.jsonl"
            export = ["records", "export", "stock", "--output", str(target)]
            ran = forks.run(
                [*node.command, *export, "--home", str(node.home.path)], timeout=LIMIT_S
            )
            assert ran.returncode == 0, ran.stderr
            assert len(target.read_text().splitlines()) == stored

            disk.free()
            wait_until(lambda: "up to date" in _state_of_peer(node), LIMIT_S, "recovery")
            assert node.client.call(records.count, "stock") == {"count": 59, "notes": []}
        finally:
            writer.stop()


def _entries(node: NodeProcess, journal: str) -> int:
    return len(node.client.call(journals.read, journal, limit=MANY)["entries"])


def _state_of_peer(node: NodeProcess) -> str:
    return describe_peer(node.client.call(node_api.peers)[0])


def test_start_on_full_disk_fails_with_hint_and_works_after_cleanup() -> None:
    with node_on_a_disk(SCRIBE, kib=DISK_KIB) as (node, disk):
        disk.fill()
        code, said = _run(node)
        assert code in (2, 3)
        assert "akshi-node: error: " in said
        assert "akshi-node: hint: " in said
        assert "bug" not in said
        disk.free()
        node.launch()
        node.wait_ready()


def test_a_read_only_home_is_refused_in_one_line() -> None:
    with node_on_a_disk("", kib=DISK_KIB) as (node, disk):
        disk.remount("ro")
        code, said = _run(node)
        assert code in (2, 3)
        errors = [line for line in said.splitlines() if line.startswith("akshi-node: error: ")]
        assert len(errors) == 1
        assert "read-only" in errors[0]
        assert "akshi-node: hint: " in said
        disk.remount("rw")
        node.launch()
        node.wait_ready()


def _start_linked(sender: NodeProcess, node: OnDisk) -> None:
    for peer in (sender, node):
        peer.launch()
        peer.wait_ready()
    rights = ["a2a:*", "journal:*"]
    node.client.call(trust.add, sender.did, name="sender", allow=rights, caps=["journal"])
    sender.client.call(trust.add, node.did, name="n", address=node.address, allow=rights)
    wait_until(lambda: is_linked(sender) and is_linked(node), LIMIT_S, "link")


def _write_until_full(node: OnDisk, disk: Disk) -> list[str]:
    """Write until the disk is full, check the error's hint, and return the acknowledged entries."""
    disk.fill()
    written: list[str] = []
    for number in range(MANY):
        text = f"{number} " + 500 * "x"
        try:
            node.client.call(journals.append, "notes", tag="", text=text)
        except ControlError as failure:
            refusal = f"{failure} ({failure.hint})"
            break
        written.append(text)
    else:
        raise AssertionError("the disk was not full")
    assert "full" in refusal
    assert "free disk space" in refusal
    return written


def _errors(node: OnDisk) -> list[str]:
    """Return the warnings, except the one that a disk as small as this always causes."""
    warnings = node.client.call(node_api.status)["warnings"]
    return [warning for warning in warnings if not warning.startswith("the disk is nearly full")]


def _all_ended(sender: NodeProcess) -> bool:
    return all(task["final"] for task in sender.client.call(task_operations.list_, limit=MANY))


def _run(node: NodeProcess) -> tuple[int, str]:
    """Run a node that must fail to start, and return its exit code and output."""
    ran = forks.run(
        [*node.command, "run", "--home", str(node.home.path), "--listen", "off"], timeout=LIMIT_S
    )
    return ran.returncode, ran.stderr


def test_trust_removal_and_stop_are_audited_on_full_disk(
    tmp_path: Path,
) -> None:
    """Promise 5: revoking permissions takes effect and is recorded, even when no other
    write fits.
    """
    with node_on_a_disk(mesh_journal("notes"), kib=DISK_KIB) as (node, disk):
        node.launch()
        node.wait_ready()
        did = str(SigningKey.from_seed(b"o" * 32).did)
        node.client.call(trust.add, did, name="old", allow=["journal:*"])
        reserve = disk.outside / "reserve"
        wait_until(reserve.exists, LIMIT_S, "reserve")
        held = reserve.stat().st_size
        _write_until_full(node, disk)

        node.client.call(trust.remove, "old")
        assert node.client.call(trust.list_) == []
        assert 0 < reserve.stat().st_size <= held
        with pytest.raises(ControlError):
            node.client.call(journals.append, "notes", tag="", text="no room for this")
        node.stop()

        # SQLite cannot open a path inside another namespace.
        for name in ("node.db", "node.db-wal"):
            if (disk.outside / name).exists():
                shutil.copy(disk.outside / name, tmp_path)
        reader = Database.read_only(str(tmp_path / "node.db"))
        told = [(kept.event.value, kept.code) for _, kept in AuditReader(reader).tail(limit=9)]
        assert told[-2:] == [("trust", "removed"), ("node", "stopped")]
        assert AuditReader(reader).check() == []


def test_peer_removed_on_a_full_disk_cannot_return_with_a_grant_after_a_crash() -> None:
    with node_on_a_disk(mesh_journal("notes"), kib=DISK_KIB) as (node, disk):
        node.launch()
        node.wait_ready()
        did = str(SigningKey.from_seed(b"o" * 32).did)
        node.client.call(trust.add, did, name="old", allow=["journal:*"])
        until_ms = time.time_ns() // 1_000_000 + 3_600_000
        node.client.call(grants.make, did, allow=["journal:*"], until_ms=until_ms)
        wait_until((disk.outside / "reserve").exists, LIMIT_S, "reserve")
        _write_until_full(node, disk)
        node.client.call(trust.remove, "old")
        node.kill()

        disk.free()
        node.launch()
        node.wait_ready()
        (given,) = node.client.call(grants.list_)
        assert "withdrawn" in given.state


def test_a_secret_that_is_revoked_on_a_full_disk_stays_so_after_a_crash() -> None:
    with node_on_a_disk(mesh_journal("notes"), kib=DISK_KIB) as (node, disk):
        node.launch()
        node.wait_ready()
        place = ["https://api.example.com"]
        node.client.call(secrets.set_, "key", "x9-K2-words-1817", endpoints=place, key="file")
        wait_until((disk.outside / "reserve").exists, LIMIT_S, "reserve")
        _write_until_full(node, disk)
        node.client.call(secrets.revoke, "key")
        node.kill()

        disk.free()
        node.launch()
        node.wait_ready()
        assert [secret.state for secret in node.client.call(secrets.list_)] == ["revoked"]


def _typed(node: OnDisk, *words: str) -> str:
    ran = forks.run([*node.command, *words, "--home", str(node.home.path)], timeout=LIMIT_S)
    assert ran.returncode == 0, ran
    return ran.stdout


def test_permissions_can_be_revoked_on_full_disk_with_node_running_or_stopped() -> None:
    with node_on_a_disk(SCRIBE + agent("echo"), kib=DISK_KIB) as (node, disk):
        node.launch()
        node.wait_ready()
        for name in ("ann", "cy"):
            did = str(SigningKey.from_seed(name[0].encode() * 32).did)
            node.client.call(trust.add, did, name=name)
            node.client.call(deploy.allow, name, agents=["*"])
        node.client.call(agents.stop, "scribe")
        task = node.client.call(task_operations.send, "self/scribe", "never")
        wait_until((disk.outside / "reserve").exists, LIMIT_S, "reserve")
        _write_until_full(node, disk)

        node.client.call(task_operations.cancel, task["id"])
        node.client.call(deploy.deny, "ann")
        node.client.call(agents.deny, "scribe", ["journal"])
        node.client.call(pool.drain, wait=False)
        disk.fill()
        with pytest.raises(ControlError):
            node.client.call(agents.allow, "scribe", ["database"])
        _typed(node, "stop")
        node.stop()
        for words in ("deploy deny cy", "agents remove echo --yes", "spend kill"):
            disk.fill()
            _typed(node, *words.split())

        disk.free()
        node.launch()
        node.wait_ready()
        assert [info["capabilities"] for info in node.client.call(agents.list_)] == [[]]
        assert node.client.call(deploy.rights) == []
        ended = node.client.call(task_operations.wait, task["id"], wait_s=LIMIT_S)
        assert ended["state"] == "TASK_STATE_CANCELED"


def test_on_full_disk_response_waits_for_space_and_stop_holds_task(tmp_path: Path) -> None:
    arrived, answer = queue.Queue(), threading.Event()

    class Handler(QuietHandler):
        def do_GET(self):
            arrived.put(self.path)
            answer.wait(LIMIT_S)
            self.send_response(200)
            self.send_header("Content-Length", "60000")
            self.end_headers()
            self.wfile.write(b"x" * 60_000)

    with LoopbackServer(Handler) as server:
        url = server.url
        (source := tmp_path / "walker.py").write_text(WALKER.replace("URL", url))
        config = WALKER_TABLE.replace("URL", url).replace("SOURCE", str(source))
        try:
            with node_on_a_disk(config, kib=96 * 1024) as (node, disk):
                node.launch()
                node.wait_ready()
                node.client.call(task_operations.send, "self/walker", "go")
                assert arrived.get(timeout=LIMIT_S) == "/first"
                _write_until_full(node, disk)
                node.stderr_lines.clear()
                answer.set()
                wait_until(lambda: "store.trouble" in str(node.stderr_lines), LIMIT_S, "trouble")
                disk.free()
                assert arrived.get(timeout=LIMIT_S) == "/60000"

                _write_until_full(node, disk)
                _typed(node, "stop")
                node.stop()
                disk.free()
                node.launch()
                node.wait_ready()
                assert node.client.call(node_api.status)["tasks_held"] == 1
                assert arrived.empty()
        finally:
            answer.set()


def test_a_paired_browser_is_removed_on_a_full_disk_whether_the_node_runs_or_not() -> None:
    with (
        reserved_port() as free,
        node_on_a_disk(
            f'[dashboard]\npublic_url = "n.example"\nport = {free.getsockname()[1]}\n', kib=DISK_KIB
        ) as (node, disk),
    ):
        node.launch()
        node.wait_ready()
        for name in ("phone", "tablet"):
            link = node.client.call(dashboard.pair, name)
            with closing(HTTPConnection("127.0.0.1", link.port, timeout=LIMIT_S)) as browser:
                browser.request("GET", urlsplit(link.url).path, headers={"host": "n.example"})
                assert browser.getresponse().status == 200
        wait_until((disk.outside / "reserve").exists, LIMIT_S, "reserve")
        _write_until_full(node, disk)
        node.client.call(dashboard.remove, "phone")
        node.kill()
        disk.fill()
        _typed(node, "dashboard", "remove", "tablet")
        assert _typed(node, "dashboard", "list") == ""
