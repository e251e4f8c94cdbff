"""The setup for each guest test: a guest with a home, a laptop that trusts it, and a web server."""

import json
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.features.task import operations as tasks
from tests.guests import image, outside
from tests.guests.machine import OUTSIDE_URL, QemuMachine, wait_until
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf

COMPLETED = "TASK_STATE_COMPLETED"
STORY_S = 3 * 3_600.0  # includes the first build of the guest
CAPABILITIES = ("database", "filesystem", "http_fetch", "inference", "journal")
UNIT = "akshi-node.service"
# An emulated start may exceed the unit's timeout.
TIMEOUT = b"[Service]\nTimeoutStartSec=infinity\n"


@dataclass
class GuestScene:
    machine: QemuMachine
    laptop: world.Node
    outside: outside.OutsideServer

    def send(self, agent: str, text: str) -> str:
        return self.laptop.process.client.call(tasks.send, f"server/{agent}", text)["id"]

    def task(self, task_id: str) -> dict:
        return self.laptop.process.client.call(tasks.get, task_id)

    def ask(self, agent: str, text: str) -> str:
        """Return the answer that the laptop gets from an agent of the guest."""
        task_id = self.send(agent, text)
        wait_until(lambda: self.task(task_id)["final"], f"answer of {agent}")
        task = self.task(task_id)
        assert task["state"] == COMPLETED, task
        return task["text"]

    def doctor(self) -> dict[str, dict]:
        report = self.machine.run("akshi-node doctor --json 2>/dev/null", check=False)
        return {finding["what"]: finding for finding in json.loads(report)["findings"]}

    def configure(self, agent: str) -> None:
        """Add an agent of `lab/` to the configuration."""
        self.machine.run(f"cat lab/{agent}.toml >> .local/share/akshi/runtime.toml")

    def add_python_runtime(self) -> None:
        add_python_runtime(self.machine)

    def add_documents(self) -> None:
        """Type the commands of the tutorial."""
        self.machine.run(
            f"akshi-node models add {OUTSIDE_URL}/v1 --model talker --name talker --no-test"
            " --price-in 0.00USD --price-out 0.00USD;"
            " akshi-node agents add documents --cap filesystem:~/Documents"
        )

    def assert_documents_answer(self) -> None:
        answer = self.ask("documents", "How much is the rent?")
        assert answer.startswith(outside.MODEL_ANSWER)
        assert "Documents/lease.pdf, page 2" in answer
        assert "The rent is 940 euros a month." in self.outside.prompts[-1]


def add_python_runtime(machine: QemuMachine) -> None:
    code = image.python_runtime(machine.architecture)
    machine.write("runtime.code", code.read_bytes())
    machine.run(f"{image.VENV}/bin/python lab/python_runtime.py keep runtime.code")


@contextmanager
def booted(architecture: image.Architecture, *, memory_mib: int):
    """Yield a scene whose guest runs. Its node has `lab/runtime.toml`, and does not run yet."""
    with world.directory() as folder, outside.serving() as server:
        image.build(architecture, folder)
        laptop = world.node(folder, "laptop")
        machine = QemuMachine(
            architecture, folder, memory_mib=memory_mib, outside_port=server.server_port
        )
        with world.running(laptop):
            machine.power_on()
            try:
                machine.wait_login()
                _furnish(machine, laptop, folder)
                yield GuestScene(machine, laptop, server)
            finally:
                machine.cut_power()


def _furnish(machine: QemuMachine, laptop: world.Node, folder: Path) -> None:
    write_pdf(folder / "lease.pdf", "A lease.", "The rent is 940 euros a month.")
    machine.write("Documents/lease.pdf", (folder / "lease.pdf").read_bytes())
    rights = " ".join(f"--cap {name}" for name in CAPABILITIES)
    output = machine.run(
        "akshi-node init; cp lab/runtime.toml .local/share/akshi;"
        f" akshi-node trust add {laptop.did} --name laptop --allow 'a2a:*' {rights}"
    )
    did = next(word for word in output.split() if word.startswith("did:key:"))
    address = f"127.0.0.1:{machine.mesh_port}"
    laptop.must("trust", "add", did, "--name", "server", "--address", address)
