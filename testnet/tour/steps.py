"""The steps of the tour. Each step checks what happened before it reports success."""

import contextlib
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.cli.output import progress
from akshi_mesh.client import File
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.schedule import operations as schedule
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from testnet.demo import journal_entries
from testnet.processes import NodeProcess, Testnet, agent, mesh_journal, running_nodes, wait_for
from testnet.tour.narrator import LineKind
from testnet.tour.storage import NEW_BACKUP, OLDEST_BACKUP, MockBackupHost, running_storage

AGENT = "backups"  # This is also the name of the agent's journal.
JOURNAL_ENTRIES = 3  # The deletion, the desktop's note and the new backup.
CONSUMER = "archivist"
REPORTS = "reports"  # The journal that it consumes.
ORDERS = "orders"  # The journal of records.
PHOTO_BYTES = 500_000  # More than an entry can hold.
Say = Callable[[LineKind, str], None]


def run_tour(directory: Path, say: Say) -> None:
    """Run the tour with the nodes' homes in the empty `directory`.

    Raises:
        CommandFailed: A step did not have the expected result.
    """
    with contextlib.ExitStack() as stack:
        storage = stack.enter_context(running_storage())
        unlisted = stack.enter_context(running_storage())
        journal = mesh_journal(AGENT) + mesh_journal(REPORTS) + mesh_journal(ORDERS)
        configs = {
            "laptop": journal,
            "desktop": journal,
            "server": journal + _agent_config(storage.url),
            "stranger": "",
        }
        nodes = [NodeProcess.create(name, directory / name, text) for name, text in configs.items()]
        laptop, desktop, server, stranger = nodes
        say("step", "Three nodes start, each with its own key")
        with progress("   starting nodes") as on_step:
            stack.enter_context(running_nodes(nodes, listen="127.0.0.1:0", on_step=on_step))
        tour = Tour(laptop, desktop, server, storage, say)
        tour.connect()
        tour.send_task()
        tour.refuse_stranger(stranger)
        tour.block_exfiltration(unlisted)
        tour.approve_deletion()
        tour.survive_crash()
        tour.compare_journals()
        tour.handle_offline_entries()
        tour.merge_offline_edits()
        tour.attach_file()


def _agent_config(allowed_url: str) -> str:
    # There is no approval setting here, because DELETE requires approval by default.
    endpoints = f'[agents.endpoints]\nallowed = ["private GET,POST,DELETE {allowed_url}"]\n'
    consumer = agent(CONSUMER, capabilities=["journal"])
    consumer += f'[agents.journals]\nallowed = ["{REPORTS}"]\n'
    return agent(AGENT, capabilities=["http_fetch", "journal"]) + endpoints + consumer


@dataclass(frozen=True, slots=True)
class Tour:
    """The steps of the `testnet tour` demonstration, in the order in which they must run."""

    laptop: NodeProcess
    desktop: NodeProcess
    server: NodeProcess
    storage: MockBackupHost
    say: Say

    @property
    def nodes(self) -> tuple[NodeProcess, ...]:
        return (self.laptop, self.desktop, self.server)

    def connect(self) -> None:
        for node in self.nodes:
            self.say("event", f"{node.name:<8} {node.did}")
        with progress("   connecting"):
            Testnet(self.nodes).connect()
            self.server.client.call(
                trust.add, self.laptop.did, caps=["http_fetch", "journal"], approves=True
            )
        self.say("check", "They trust each other and are connected, with no central service.")

    def send_task(self) -> None:
        self.say("step", "The laptop asks a sandboxed agent on the server about its backups")
        status = self.server.client.call(node_api.status)
        (info,) = (info for info in status["agents"] if info["name"] == AGENT)
        if info["why"]:  # Typically, this machine cannot provide the jail.
            raise CommandFailed(
                f"the demo agent could not start: {info['why']}",
                hint="to check this machine: akshi-node doctor",
            )
        answer = self._answer(self._send("list"))
        _require(OLDEST_BACKUP in answer, f"the agent gave a wrong answer: {answer}")
        self.say("quote", answer)
        record = self._audit_record("allowed")
        _require(record["originator"] == self.laptop.did, "the task was attributed to another key")
        isolation = status["sandbox"]["level"]
        self.say(
            "check", f"The task was signed by the laptop and ran in WebAssembly, in a {isolation}."
        )

    def refuse_stranger(self, stranger: NodeProcess) -> None:
        self.say("step", "A fourth, untrusted node tries to connect to the server")
        self.say("event", f"{stranger.name:<8} {stranger.did}")
        stranger.client.call(trust.add, self.server.did, address=self.server.address)

        def is_refused() -> bool:
            states = [peer["state"] for peer in stranger.client.call(node_api.peers)]
            _require("linked" not in states, "the server accepted an untrusted node")
            return any(peer.did == stranger.did for peer in self.server.client.call(peers.pending))

        _wait(is_refused, "the server to refuse the stranger")
        stranger.terminate()
        self.say("check", "Refused during the handshake, before it could send a task.")

    def block_exfiltration(self, unlisted: MockBackupHost) -> None:
        self.say("step", "The agent tries to send data to a host that is not on its allowlist")
        self._finish(self._send("export", unlisted.url))
        _require(not unlisted.methods, "the agent reached a host that is not on its allowlist")
        record = self._audit_record("refused")
        _require(record["code"] == "not-allowed", f"unexpected refusal: {record['detail']}")
        self.say("quote", f"audit log: {record['event']} {record['function']}: {record['detail']}")
        self.say("check", "Blocked at the sandbox boundary. That host received no request.")

    def approve_deletion(self) -> None:
        self.say("step", "The agent wants to delete a backup, and has to wait for approval")
        task_id = self._send("delete", OLDEST_BACKUP)

        def pending() -> list[approvals.ApprovalInfo]:
            requests = self.laptop.client.call(approvals.list_)
            _require("DELETE" not in self.storage.methods, "the deletion ran without approval")
            return requests

        (request,) = _wait(pending, "the approval request")
        self.say("quote", f"{request['tier']} risk: {request['summary']}")
        hashes = [bytes.fromhex(request["hash"])]
        self.laptop.client.call(
            approvals.answer, [request["id"]], hashes=hashes, decision="approve"
        )
        answer = self._answer(task_id)
        _require(self.storage.methods.count("DELETE") == 1, "the deletion did not run exactly once")
        self.say("check", f'It ran only after the laptop approved it: "{answer}"')

    def survive_crash(self) -> None:
        self.say("step", "The server is killed (SIGKILL) in the middle of a new backup")
        task_id = self._send("create")
        # Once the agent polls, it has started the backup. It cannot finish before `backup_done`.
        _wait(self.storage.backup_polled.is_set, "the backup to start")
        self.server.kill()
        task = self.laptop.client.call(tasks.get, task_id)
        _require(not task["final"], "the task finished before the server was killed")
        self.desktop.client.call(journals.append, AGENT, "The server is down.")
        self.storage.backup_done.set()
        self._restart(self.server)
        self.say("event", "The desktop writes to a shared journal, and then the server restarts.")
        answer = self._answer(task_id)
        _require(NEW_BACKUP in answer, f"the agent gave a wrong answer: {answer}")
        started = self.storage.methods.count("POST")
        _require(started == 1, f"the backup was started {started} times")
        self.say("check", f'The task resumed, and the backup ran exactly once: "{answer}"')

    def compare_journals(self) -> None:
        def common_entries() -> int:
            first, *others = (journal_entries(node, AGENT) for node in self.nodes)
            return len(first) if all(entries == first for entries in others) else 0

        count = _wait(common_entries, "the journals to converge")
        _require(
            count == JOURNAL_ENTRIES, f"the journal has {count} entries, not {JOURNAL_ENTRIES}"
        )
        for node in self.nodes:
            report = node.client.call(journals.verify, AGENT)
            _require(report["ok"], f"the {node.name}'s journal failed verification")
        self.say("check", f"All three nodes hold the same {count} signed journal entries.")

    def handle_offline_entries(self) -> None:
        self.say("step", "The desktop writes three reports while both of its peers are off")
        self.server.client.call(schedule.add, CONSUMER, on_journal=REPORTS, entries=True)
        self.laptop.kill()
        self.server.kill()
        *offline, last = reports = [f"Disk {number} is healthy." for number in range(1, 5)]
        for report in offline:
            self.desktop.client.append(REPORTS, report)
        self._restart(self.server)
        _wait(lambda: journal_entries(self.server, REPORTS), "the reports to arrive")
        self.server.kill()
        self.say("event", "The server returns, is killed as they arrive, and misses a fourth.")
        self.desktop.client.append(REPORTS, last)
        self._restart(self.server)

        def noted() -> list[str]:
            return [entry["text"] for entry in self.server.client.read(CONSUMER)]

        _wait(lambda: last in noted(), "the agent to handle the reports")
        _require(noted() == reports, f"the agent handled these reports: {noted()}")
        self.say(
            "check", f"An agent there handled each of the {len(reports)} reports exactly once."
        )

    def merge_offline_edits(self) -> None:
        self.say("step", "Two nodes edit the same record, each while the other is off")
        self.say("quote", f"orders = node.records({ORDERS!r})")
        created = self._update(self.desktop, {"status": "open", "disks": 1})
        self._wait_synced(created, self.desktop, self.server)

        self.server.kill()
        self.say("event", "Only the desktop is running.")
        on_desktop = self._update(self.desktop, {"disks": 2})
        self.desktop.kill()
        self._restart(self.server)
        self.say("event", "Only the server is running.")
        on_server = self._update(self.server, {"status": "paid"})

        self._restart(self.desktop)
        self._wait_synced(on_desktop, self.desktop, self.server)
        self._wait_synced(on_server, self.server, self.desktop)
        merged = {"status": "paid", "disks": 2}
        for node in (self.desktop, self.server):
            order = node.client.records(ORDERS).get("17")
            is_merged = order is not None and order.value == merged and not order.conflicts
            _require(is_merged, f"the edits did not merge on the {node.name}: {order}")
        self.say("check", f"They reconnected, and both have {merged}.")

    def attach_file(self) -> None:
        self.say("step", "The desktop attaches a file to that record")
        photo = os.urandom(PHOTO_BYTES)
        self.say("quote", "desktop: write = orders.update('17', {'photo': File(photo)})")
        write = self.desktop.client.records(ORDERS).update("17", {"photo": File(photo)})
        self.say("quote", "desktop: node.wait_synced(write, peer='server')")
        self._wait_synced(write, self.desktop, self.server)
        self.desktop.kill()
        self.say("quote", "server:  orders.open('17', 'photo').read()")
        with self.server.client.records(ORDERS).open("17", "photo") as copy:
            _require(copy.read() == photo, "the server's copy of the file differs")
        self.say("check", f"The server read the same {len(photo):,} bytes, with the desktop off.")

    def _update(self, node: NodeProcess, fields: dict[str, object]) -> object:
        self.say("quote", f"{node.name + ':':<8} orders.update('17', {fields})")
        return node.client.records(ORDERS).update("17", fields)

    def _wait_synced(self, write: object, writer: NodeProcess, peer: NodeProcess) -> None:
        _wait(
            lambda: writer.client.wait_synced(write, peer=peer.name, wait_s=1.0),
            f"the edit to reach the {peer.name}",
        )

    def _restart(self, node: NodeProcess) -> None:
        with progress(f"   restarting the {node.name}"):
            node.launch(listen=node.address)
            node.wait_ready()

    def _send(self, command: str, argument: str = "") -> str:
        """Send a command from the laptop to the server's agent, and return the task ID."""
        text = f"{command} {self.storage.url} {argument}"
        task: tasks.TaskInfo = self.laptop.client.call(tasks.send, f"server/{AGENT}", text)
        return task["id"]

    def _finish(self, task_id: str) -> tasks.TaskInfo:
        def finished() -> tasks.TaskInfo | None:
            task = self.laptop.client.call(tasks.wait, task_id, wait_s=1.0)
            return task if task["final"] else None

        return _wait(finished, "the agent to finish")

    def _answer(self, task_id: str) -> str:
        task = self._finish(task_id)
        _require(task["state"] == "TASK_STATE_COMPLETED", f"the task failed: {task['why']}")
        return task["text"]

    def _audit_record(self, event: str) -> audit.AuditLine:
        records = _wait(
            lambda: self.server.client.call(audit.tail, limit=1, agent=AGENT, events=[event]),
            f"the audit log to record the {event} call",
        )
        return records[0]


def _wait[ResultT](check: Callable[[], ResultT | None], what: str) -> ResultT:
    with progress(f"   waiting for {what}"):
        return wait_for(check, what)


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise CommandFailed(f"the demo failed: {problem}")
