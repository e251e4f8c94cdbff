"""The tutorial of release 0.6, run in two empty homes with a real model, and then a reboot."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from akshi_mesh.process.home import Home, shared_cache
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.howto import small_model
from tests.howto.elision import Elision
from tests.howto.model_tap import model_tap
from tests.howto.page import Page, Step
from tests.howto.workbench import READER, ROOT, WAIT_S, wait_until
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow(first=True)

PAGE = Page.read(Path(__file__).with_name("tutorial_0_6.md"))
FACTS = ("940", "third")  # expected in the model's answers, whose other words depend on the CPU


class Machine:
    """A user with an empty home, who types the page's commands with other ports."""

    def __init__(self, home: Path, ports: dict[str, str], stack: ExitStack) -> None:
        home.mkdir()
        self.home, self._ports, self._stack = home, ports, stack
        folders = (ROOT / ".venv/bin", Path(small_model.server()).parent, os.environ["PATH"])
        kept = {k: v for k, v in os.environ.items() if not k.startswith(("XDG_", "AKSHI_HOME"))}
        self.options = {
            "cwd": home,
            "env": kept
            | {
                "HOME": str(home),
                "PATH": os.pathsep.join(map(str, folders)),
                "XDG_CACHE_HOME": str(shared_cache(os.environ).parent),  # Python is compiled once
                "LLAMA_ARG_THREADS": "1",  # more threads would contend on a busy machine
                "LLAMA_ARG_N_PREDICT": "100",  # a small model may never end
                "LLAMA_ARG_TOP_K": "1",  # the same answer each time
            },
        }
        stack.callback(subprocess.run, ["akshi-node", "stop"], capture_output=True, **self.options)

    def _real(self, text: str) -> str:
        for shown, real in self._ports.items():
            text = text.replace(shown, real)
        return text.replace(READER, str(self.home))

    def start(self, step: Step, port: int) -> None:
        """Start a server, and wait until it listens, as a reader naturally would."""
        typed = self._real(step.typed.removesuffix("&").replace("8080", str(port)))
        process = subprocess.Popen(["bash", "-c", f"exec {typed}"], **self.options)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

        def listens() -> bool:
            with socket.socket() as probe:
                return not probe.connect_ex(("127.0.0.1", port))

        wait_until(listens, step.typed, self.home / "model.log")

    def type(self, step: Step, pasted: str = "") -> str:
        done = subprocess.run(
            ["bash", "-c", self._real(step.typed)],
            input=pasted,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAIT_S,
            check=False,
            **self.options,
        )
        shown = [self._real(line) for line in step.printed]
        assert (done.returncode, Elision().fits(shown, done.stdout)) == (0, True), done.stdout
        return done.stdout

    def said(self, *argv: str) -> str:
        done = subprocess.run(
            ["akshi-node", *argv], check=False, capture_output=True, text=True, **self.options
        )
        assert done.returncode == 0, done
        return done.stdout

    def boot(self) -> None:
        """Start the node as systemd does."""
        (line,) = re.findall(r"^ExecStart=(.*)", self.said("service", "install", "--print"), re.M)
        process = subprocess.Popen(shlex.split(line), **self.options)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def chat(self, step: Step) -> None:
        facts = iter(FACTS)
        with Terminal(*shlex.split(step.typed)[1:], **self.options) as terminal:
            for line in step.printed:
                if line.startswith("you> "):
                    terminal.say(line.removeprefix("you> "))
                elif line.startswith("  | The "):
                    terminal.see(next(facts))
                elif line != "  |":
                    terminal.see(line)
        assert next(facts, None) is None


def second_day(server: Machine, laptop: Machine, may_end: threading.Event) -> None:
    """Reboot the server while its model is generating, and then only ask the question."""
    home = Home(server.home / ".local/share/akshi")
    pid = json.loads(server.said("status", "--json"))["pid"]
    may_end.clear()
    with Terminal("chat", "server/documents", **laptop.options) as terminal:
        terminal.say("How much is the rent?")
        terminal.see("The rent")
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: "node.draining" in home.log_path.read_text(), "a drain", home.log_path)
        os.kill(pid, signal.SIGTERM)  # the model takes too long, so its answer is lost
        wait_until(lambda: not home.is_held(), "the end of the node", home.log_path)
        may_end.set()
        server.boot()
        terminal.see("lease.pdf, page 2")
        terminal.see("you>")
        assert " ".join(terminal.rows).count(FACTS[0]) == 1, terminal.rows


def test_the_laptop_gets_answers_from_the_documents_on_the_server(monkeypatch) -> None:
    if small_model.server() is None or not small_model.FILE.exists():
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no model: make model"
        pytest.skip("no model: make model")
    monkeypatch.setattr("tests.akshi_mesh.assistant.chat.world.WAIT_S", WAIT_S)
    with world.directory() as directory, ExitStack() as stack:
        tap, model, mesh = (stack.enter_context(reserved_port()).getsockname()[1] for _ in range(3))
        may_end = stack.enter_context(model_tap(tap, model))
        ports = {"8080": str(tap), "0.0.0.0:4820": f"127.0.0.1:{mesh}"}
        server, laptop = (Machine(directory / name, ports, stack) for name in ("s", "l"))
        (server.home / "model.gguf").symlink_to(small_model.FILE)
        (house := server.home / "Documents" / "house").mkdir(parents=True)
        rent = "The rent is 940 euros a month.\nIt is due on the third day of each month."
        write_pdf(house / "lease.pdf", "Lease for the flat at Strandgaten 12.", rent)
        (house.parent / "tea.md").write_text("Green tea wants water of 75 degrees.\n")
        line, on_laptop = "", PAGE.text.partition("## On the laptop")[2]
        for step in PAGE.commands:
            machine = laptop if step.typed in on_laptop else server
            if step.stays:
                machine.start(step, model)
            elif " chat " in step.typed:
                machine.chat(step)
            else:
                printed = machine.type(step, line if " join " in step.typed else "")
                line = next(iter(re.findall(r"^akshi:\w+$", printed, re.M)), line)
        second_day(server, laptop, may_end)
