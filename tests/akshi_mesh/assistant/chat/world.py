"""Two nodes with an agent that exercises every chat feature, and a terminal to type on."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

import pyte

from testnet.processes import COMMAND
from tests.forks import Fork
from tests.promises import world
from tests.promises.world import WAIT_S, Node, wait_until

CLERK = r'''
"""Keeps your notes."""
import akshi

def answer(task):
    verb, _, rest = task.text.partition(" ")
    if verb == "weather":
        return f"sunny in {task.ask('Which city?').text}"
    if verb == "around":
        task.write("First. ")
        task.ask("Go on?")
        task.write("Second.")
        return "First. Second."
    if verb == "count":
        return f"{len(task.history)} before"
    if verb == "pack":
        data = akshi.files.read(task.files[0])
        return [{"text": f"{len(data)} bytes"}, akshi.files.part(data[::-1], rest or "../x")]
    if verb == "note":
        task.write("**Saving** it. ")
        try:
            akshi.journal.append("note", rest)
        except akshi.Fault as fault:
            return f"not saved: {fault.why}"
        return "saved"
    if verb == "rude":
        task.write("\x1b[2J\x1b]0;owned\x07a\ryou> forged\nyou> forged")
        return "done"
    if verb == "fail":
        raise ValueError(f"no ink{task.text[4:]}")
    if verb == "size":
        return f"{len(task.text)} characters"
    return f"got {task.text}"
'''
CONFIG = """
[[agents]]
name = "clerk"
source = "clerk.py"
[agents.capabilities]
journal = true
[agents.approval]
journal = true
"""


@contextmanager
def two_nodes() -> Iterator[tuple[Node, Node]]:
    """Yield ann and bob. Each has a clerk, and ann may answer the requests of both."""
    with world.directory() as directory:
        ann = world.node(directory, "ann", CONFIG)
        did = ann.must("whoami", "--json").objects[0]["did"]
        operators = f'[approval]\noperators = ["{did}"]\n'
        bob = world.node(directory, "bob", CONFIG + operators)
        for node in (ann, bob):
            (node.home / "clerk.py").write_text(CLERK, encoding="utf-8")
        with world.running(ann, bob):
            bob.trust(ann, "a2a:*", address=False)
            ann.trust(bob)
            wait_listed(ann)
            yield ann, bob


def wait_listed(ann: Node) -> None:
    """Wait until ann has cached both clerks' descriptions, in case a later response is slow."""

    def words() -> list[str]:
        return [agent["description"] for agent in ann.must("chat", "--json").objects]

    wait_until(lambda: words() == ["Keeps your notes."] * 2, "the list of both clerks")


class Terminal:
    """A command running on its own terminal, with an emulated screen."""

    def __init__(self, *arguments: str, command: Sequence[str] = (), **options: object) -> None:
        command = command or COMMAND  # not a default argument, because the macOS tests patch it
        self.screen = pyte.Screen(100, 120)
        self._stream = pyte.ByteStream(self.screen)
        self._read = 0  # rows that `see` has passed
        self._ours, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 120, 100, 0, 0))
        options |= dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
        options["env"] = {**(options.get("env") or os.environ), "TERM": "xterm"}
        if command[0] == sys.executable:
            self.process = Fork([*command, *arguments], **options)
        else:
            session = ["setsid", "--ctty", "env", "--default-signal=INT"]
            self.process = subprocess.Popen([*session, *command, *arguments], **options)
        os.close(theirs)

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._ours)

    @property
    def rows(self) -> list[str]:
        # `screen.display` would measure the width of each of the 12,000 cells.
        lines = (self.screen.buffer[y] for y in range(self.screen.cursor.y + 1))
        columns = range(self.screen.columns)
        return ["".join([line[x].data for x in columns]).rstrip() for line in lines]

    def see(self, text: str) -> None:
        """Wait until `text` is in a row below those that were seen or typed in."""
        end = time.monotonic() + WAIT_S
        while not (at := [n for n, row in enumerate(self.rows) if n >= self._read and text in row]):
            data = b""
            if select.select([self._ours], [], [], max(0, end - time.monotonic()))[0]:
                with suppress(OSError):  # the command has ended
                    data = os.read(self._ours, 65_536)
            assert data, "\n".join([f"no {text!r} in:", *self.rows])
            self._stream.feed(data)
        self._read = at[0] + 1

    def read(self) -> bool:
        """Wait for more output, and show it. Return False once the command has ended."""
        assert select.select([self._ours], [], [], WAIT_S)[0], "\n".join(self.rows)
        try:
            self._stream.feed(os.read(self._ours, 65_536))
        except OSError:
            return False
        return True

    def press(self, keys: str) -> None:
        os.write(self._ours, keys.encode())

    def say(self, text: str, *, at: str = "you>") -> None:
        """Wait for the prompt `at`, and type `text` and Enter."""
        self.see(at)
        self.press(f"{text}\r")
