"""Two real nodes meet over iroh behind many kinds of routers; `test_two_homes.py` runs this.

It prints one line of JSON for each pair of routers, and one for each fault.
"""

import hashlib
import json
import os
import random
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

from akshi_mesh.features.task import operations as tasks
from testnet.processes import NodeProcess
from tests.promises import world
from tests.testnet import homes
from tests.testnet.homes import RELAY, Household

PAIRS = (
    "plain/plain",
    "plain/resets",
    "resets/resets",
    "bare/bare",
    "double/plain",
    "random/plain",
    "random/random",
    "noudp/plain",
    "office/plain",
)
FILE_BYTES = 30_000_000
PUNCH_S = 12.0  # after which a link counts as relayed
DIRECT = "direct (iroh)"
HASHER = """import hashlib
import akshi

def answer(task):
    digest = hashlib.sha256()
    for piece in akshi.files.pieces(task.files[0]):
        digest.update(piece)
    return digest.hexdigest()
"""
RIGHTS = ("--allow", "a2a:*")


def say(**facts):
    print(json.dumps(facts), flush=True)


def sides(node):
    """Return the processes for iroh below a node."""
    found, waiting = [], [node.pid]
    for pid in waiting:
        with suppress(FileNotFoundError, ProcessLookupError):
            waiting += world.children(pid)
            found += [pid] * (b"iroh_side" in Path(f"/proc/{pid}/cmdline").read_bytes())
    return found


class Trial:
    def __init__(self, directory):
        (directory / "hasher.py").write_text(HASHER)
        agents = world.agent("echo", "echo")
        agents += world.agent("hasher", directory / "hasher.py")
        self.homes = {"ada": Household("ada", 1), "ben": Household("ben", 2)}
        self.nodes = self.ada, self.ben = [
            world.node(directory, name, config, process=NodeProcess)
            for name, config in (("ada", agents), ("ben", ""))
        ]
        for node in self.nodes:
            node.process.command = homes.inside(node.name, *node.process.command)
        self._plain = {node.name: self._config(node).read_text() for node in self.nodes}
        self._random = random.Random(1)

    def _config(self, node):
        return node.home / "runtime.toml"

    def configure(self, more=""):
        for node in self.nodes:
            self._config(node).write_text(self._plain[node.name] + more)
            node.must("reload")

    def forget(self):
        """Let the nodes be strangers without a relay again."""
        self.ada.must("trust", "remove", "ben")
        world.wait_until(lambda: not self.ben.is_linked(self.ada.did), "end of the link")
        self.ben.must("trust", "remove", "ada")
        self.configure()
        world.wait_until(lambda: not any(map(sides, self.nodes)), "end of the side processes")

    def introduce(self):
        self.ada.must("trust", "add", self.ben.did, "--name", "ben", *RIGHTS)
        self.ben.must("trust", "add", self.ada.did, "--name", "ada")

    def line(self, *more):
        return self.ada.must("invite", "--anywhere", "--relay", RELAY, "--yes", *more, *RIGHTS).out

    def join(self, line):
        joined = self.ben.join(line, "--name", "ada", "--anywhere")
        assert joined.code == 0, joined
        assert self.ben.must("task", "send", "ada/echo", "hello").out == "hello\n"

    def way(self):
        until = time.monotonic() + PUNCH_S
        while DIRECT not in (row := self.ben.must("peers").out) and time.monotonic() < until:
            time.sleep(0.5)
        return next(way for way in (DIRECT, f"through {RELAY}") if way in row)

    def send_file(self, fault=None):
        """Send a file, and cause `fault` when a part of it has left."""
        content, client = self._random.randbytes(FILE_BYTES), self.ben.process.client
        part, before = client.upload(content), homes.bytes_from("ben")
        task = client.call(tasks.send, "ada/hasher", parts=[part])
        if fault:
            world.wait_until(lambda: homes.bytes_from("ben") - before > FILE_BYTES / 10, "start")
            assert homes.bytes_from("ben") - before < FILE_BYTES, "the fault comes too late"
            fault()
        done = self.ben.process.client.call(tasks.wait, task["id"], wait_s=world.WAIT_S)
        assert hashlib.sha256(content).hexdigest() in json.dumps(done), done

    def without_consent(self):
        self.introduce()
        refused = self.ben.type("--peer", self.ada.did)
        assert "akshi-node invite --anywhere" in refused.err, refused
        assert self.ada.type("invite", "--relay", RELAY).code != 0
        assert not any(home.contacted() for home in self.homes.values())
        line = self.line()
        assert self.ben.join(line).code != 0
        assert not self.homes["ben"].contacted()
        assert not sides(self.ben)
        self.join(line)  # while ben dials ada anyway
        say(step="consent")
        self.forget()

    def pair(self, kinds):
        for home, kind in zip(self.homes.values(), kinds.split("/"), strict=True):
            home.refit(kind)
        journal = kinds.replace("/", "-")  # `join` shares only a new one
        self.join(self.line("--name", "ben", "--allow", f"journal:{journal}"))
        self.ben.must("journal", "append", journal, kinds)
        world.wait_until(lambda: kinds in self.ada.type("journal", "read", journal).out, "entry")
        way, before = self.way(), homes.bytes_from("hub")
        self.send_file()
        relayed = homes.bytes_from("hub") - before
        self.forget()
        self.introduce()
        self.configure(f'[mesh]\nbrokers = ["{RELAY}"]\n')
        world.wait_until(lambda: self.ben.type("--peer", self.ada.did).code == 0, "link")
        assert self.ben.must("task", "send", "ada/echo", "again").out == "again\n"
        self.forget()
        say(step=kinds, way=way, relayed_mb=round(relayed / 1e6, 1))

    def faults(self):
        def kill():
            os.kill(sides(self.ada)[-1], signal.SIGKILL)

        def restart():
            for node in self.nodes:
                node.process.kill()
            for node in self.nodes:
                node.start()

        for home in self.homes.values():
            home.refit("plain")
        self.join(self.line("--name", "ben"))
        findings = self.ben.type("doctor", "--json").objects[0]["findings"]
        about = [found for found in findings if found["what"] in ("broker", "mail", "peer ada")]
        assert [found["ok"] for found in about] == [True, True], findings
        for fault in (self.homes["ben"].renumber, kill, restart):
            way, began = self.way(), time.monotonic()
            self.send_file(fault)
            say(step=fault.__name__, way=way, seconds=round(time.monotonic() - began))
        self.forget()

    def capture(self):
        """Print the destinations that are neither the relay, nor the router, nor the peer."""
        for home, other in zip(self.homes.values(), reversed(self.homes.values()), strict=True):
            known = {homes.HUB, home.gateway, homes.NAME_SERVER, other.machine, *other.block}
            others = sorted(found for found in home.contacted() if found[0] not in known)
            say(step=f"capture of {home.name}", others=others, names=sorted(home.names_asked))


def main(steps):
    homes.seal()
    with world.directory() as directory, homes.internet():
        trial = Trial(directory)
        try:
            with world.running(*trial.nodes):
                trial.without_consent()
                for step in steps:
                    trial.faults() if step == "faults" else trial.pair(step)
                trial.capture()
        except BaseException:
            for node in trial.nodes:
                print(node.name, *node.process.stderr_lines[-15:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main(sys.argv[1:] or (*PAIRS, "faults"))
