"""A real node uses a planted credential, and the tests then search for leaked copies.

A loopback server echoes it in every encoding to a real, jailed agent. Afterward, only the server's
log and the encrypted secret store may contain it. The tests search the agent's result and memory,
the task, the log, the audit log, API responses, command lines and the home.
"""

import base64
import json
import os
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

import pytest

from testnet.processes import NodeProcess
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.secret_search import found_in
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

SECRET = "sk-planted/4f+9Kq7Zx=Q1w2e3r4T5"
ROTATED = "sk-rotated/5g+0Lr8Ay=R2x3f4s5U6"
IS_ROOT = os.geteuid() == 0


def spelled(secret: str, *, cut: int = 0) -> dict[str, bytes]:
    """Return common encodings of `secret`. `cut` trims base64 characters that depend on context."""
    data = secret.encode()
    found = {"raw": data, "hex": data.hex().encode(), "percent": quote(secret, safe="").encode()}
    for shift in range(3):
        encoded = base64.b64encode(bytes(shift) + data)
        found[f"base64 {shift}"] = encoded[cut : len(encoded) - cut]
    return found


@dataclass
class Echo:
    """A server that echoes the credential in every encoding."""

    port: int = 0
    seen: list[str] = field(default_factory=list)


@dataclass
class SecretSetup:
    node: Node
    echo: Echo
    typed: list[str] = field(default_factory=list)

    def fetch(self, path: str = "/v1/me", *, is_escaped: bool = False) -> str:
        """Let the agent fetch `path`, and return its result."""
        url = f"http://127.0.0.1:{self.echo.port}{path}"
        request = f'{{"url": "{url}"}}' if is_escaped else json.dumps({"url": url})
        done = self.node.ask("self/caller", json.dumps([["http-fetch.fetch", request]]))
        return json.dumps(done)


def server_of(echo: Echo) -> LoopbackServer:
    class Handler(QuietHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            came = self.headers.get("Authorization", "")
            echo.seen.append(came)
            value = came.removeprefix("Bearer ")
            body = b"\n".join([came.encode(), *spelled(value or "nobody").values()])
            self.send_response(200, "you are")
            self.send_header("X-Echo", value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    server = LoopbackServer(Handler)
    echo.port = server.server_address[1]
    return server


@pytest.fixture(scope="module", params=world.CALLERS, ids=lambda path: path.suffix)
def setup(request: pytest.FixtureRequest) -> Iterator[SecretSetup]:
    echo = Echo()
    with server_of(echo), world.directory() as directory:
        place = f"http://127.0.0.1:{echo.port}"
        config = agent("caller", request.param, capabilities=["http_fetch"])
        config += f'[agents.endpoints]\nallowed = ["private {place}"]\n'
        config += "[agents.approval]\nhttp_fetch = false\n"
        node = world.node(directory, "host", config, process=NodeProcess)
        with world.running(node):
            setup = SecretSetup(node, echo)
            for secret, verb in ((ROTATED, "set"), (SECRET, "rotate")):
                options = ["--endpoint", f"{place}/v1"] if verb == "set" else []
                words = ("secrets", verb, "token", *options, "--debug")
                done = node.type(*words, stdin=secret.encode())
                assert done.code == 0, done
                setup.typed.append(done.out + done.err)
            yield setup


def assert_nowhere(text: str | bytes) -> None:
    data = text.encode() if isinstance(text, str) else text
    for secret in (SECRET, ROTATED):
        for how, spelling in spelled(secret, cut=4).items():
            assert spelling not in data, how
            # JSON nested inside JSON.
            assert json.dumps(spelling.decode())[1:-1].encode() not in data, how


def test_secret_reaches_the_server_but_not_the_agent(setup: SecretSetup) -> None:
    told = setup.fetch()
    assert setup.echo.seen[-1] == f"Bearer {SECRET}"
    assert "[redacted]" in told
    assert_nowhere(told)


def test_refusal_for_the_agent_contains_no_secret(setup: SecretSetup) -> None:
    setup.node.must("secrets", "revoke", "token", "--agent", "caller")
    before = len(setup.echo.seen)
    told = setup.fetch()
    setup.node.must("secrets", "restore", "token")
    assert len(setup.echo.seen) == before
    assert "not-allowed" in told.replace("_", "-")
    assert "revoked" in told
    assert_nowhere(told)


@pytest.mark.skipif(not IS_ROOT, reason="only root may read the memory of undumpable processes")
def test_no_secret_in_the_memory_of_agent_and_zygote(
    setup: SecretSetup, request: pytest.FixtureRequest
) -> None:
    # A Python agent's template process stays alive, so it is also searched. It must never see a
    # task.
    templates = int(request.node.callspec.params["setup"].suffix == ".py")
    setup.node.wait_agents_ready()
    old = set(setup.node.workers())
    setup.node.must("agents", "restart", "caller")  # other tests sent it the secret directly
    world.wait_until(lambda: len(old & set(setup.node.workers())) <= templates, "end of its worker")
    setup.fetch()
    planted = {"new": SECRET.encode(), "old": ROTATED.encode()}
    assert found_in(setup.node.pid, planted) == {"new", "old"}, "the scan finds what is there"
    (zygote,) = world.children(setup.node.pid)
    assert found_in(zygote, planted) == set()
    searched = []
    for worker in setup.node.workers():
        with suppress(FileNotFoundError, ProcessLookupError):  # a fork exits after its task
            searched.append(found_in(worker, planted))
    assert searched
    assert not any(searched)


def test_no_secret_in_the_log_and_command_output(setup: SecretSetup) -> None:
    setup.fetch()
    said = [*setup.typed, *setup.node.process.stderr_lines]
    for words in (
        ("secrets", "list"),
        ("status",),
        ("audit", "tail", "-n", "1000"),
        ("task", "list"),
        ("agents", "list"),
        ("config", "check"),
    ):
        for option in ((), ("--json",)):
            done = setup.node.type(*words, *option)
            said.append(done.out + done.err)
    assert_nowhere("\n".join(said))


def test_record_of_a_refused_request_contains_no_secret(setup: SecretSetup) -> None:
    """The owner sees the record in `audit tail`, and third parties see it in a bundle."""
    for held in (SECRET, SECRET.encode().hex(), "x" * 180 + quote(SECRET, safe="")):
        # Escape the secret, because task input is stored unchanged and another test searches for
        # it.
        escaped = "".join(f"\\u{ord(character):04x}" for character in held)
        setup.fetch(f"/other?x={escaped}", is_escaped=True)
    told = setup.node.must("audit", "tail", "-n", "1000", "--json")
    lines = [line for line in told.objects if "/other?x=" in line["detail"]]
    assert len(lines) == 3
    assert all("[redacted]" in line["detail"] for line in lines)
    assert_nowhere(told.out)
    bundle = setup.node.home.parent / "bundle.tar.gz"
    setup.node.must("audit", "bundle", "--output", str(bundle))
    with tarfile.open(bundle) as files:
        for member in files:
            held_in = files.extractfile(member)
            assert held_in is not None
            assert_nowhere(held_in.read())
    bundle.unlink()


def test_refusal_contains_no_part_of_a_secret(setup: SecretSetup) -> None:
    """Error messages truncate quoted input, possibly in the middle of a secret."""
    place = f"http://127.0.0.1:{setup.echo.port}"
    escaped = "".join(f"\\u{ord(character):04x}" for character in SECRET)
    requests = [
        f'{{"url": "{place}/{escaped}/%zz"}}',
        f'{{"url": "ftp://{"x" * 170}/{escaped}"}}',
        f'{{"url": "{place}", "headers": {{"{"x" * 44}{escaped}": "1"}}}}',
        f'{{"url": "{place}", "{"x" * 44}{escaped}": 1}}',
    ]
    told = ""
    for request in requests:
        done = setup.node.ask("self/caller", json.dumps([["http-fetch.fetch", request]]))
        told += json.dumps(done) + setup.node.type("why", done["id"]).out
    told += setup.node.must("audit", "tail", "-n", "20", "--json").out
    assert told.count("[redacted]") >= 2 * len(requests)
    assert SECRET[:12] not in told


def test_every_use_is_in_the_audit_log(setup: SecretSetup) -> None:
    setup.fetch()
    lines = setup.node.must("audit", "tail", "-n", "1000", "--json").objects
    codes = [line["code"] for line in lines if line["event"] == "secret"]
    assert {"set", "rotated", "used", "redacted"} <= set(codes)


def test_no_secret_in_files_of_the_home(setup: SecretSetup) -> None:
    """This covers the encrypted secret store, the database, its log, the cache and
    temporary files.
    """
    setup.fetch()
    files = [path for path in setup.node.home.rglob("*") if path.is_file()]
    assert {"secrets.box", "node.db"} <= {path.name for path in files}
    for path in files:
        with suppress(FileNotFoundError):  # the node renames its temporary files
            assert_nowhere(path.read_bytes())


def test_no_secret_in_command_lines_and_environments(setup: SecretSetup) -> None:
    """`ps` shows how each process was started, so check while the value is being entered."""
    home = str(setup.node.home)
    command = [sys.executable, "-m", "akshi_mesh", "secrets", "rotate", "token", "--home", home]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as typing:
        assert typing.stdin is not None
        typing.stdin.write(SECRET[:9].encode())
        typing.stdin.flush()
        time.sleep(0.2)
        shown = [seen_of(pid) for pid in (typing.pid, setup.node.pid, *setup.node.workers())]
        typing.stdin.write(SECRET[9:].encode())
        typing.stdin.close()
        shown += [seen_of(typing.pid)]
        assert typing.wait() == 0
    assert_nowhere(b"".join(shown))


def seen_of(pid: int) -> bytes:
    found = b""
    for name in ("cmdline", "environ"):
        try:
            found += Path(f"/proc/{pid}/{name}").read_bytes()
        except PermissionError, FileNotFoundError, ProcessLookupError:
            continue
    return found


@pytest.mark.parametrize(
    "arguments",
    [
        ("secrets", "set", "token", "--endpoint", "https://*.example"),
        ("secrets", "set", "other"),
        ("secrets", "set", "other", "--endpoint", "https://a.example", "--key", "keyring"),
        ("secrets", "rotate", "missing"),
        ("secrets", "set", "a/b", "--endpoint", "https://a.example"),
    ],
)
@pytest.mark.parametrize("value", [SECRET + "\nX-Evil: 1", SECRET + "\u00e4"], ids=["lines", "ä"])
def test_rejected_secret_value_is_not_printed_even_with_debug(
    setup: SecretSetup, arguments: tuple[str, ...], value: str
) -> None:
    done = setup.node.type(*arguments, "--debug", stdin=value.encode())
    assert done.code not in {0, 1}, done
    assert_nowhere(done.out + done.err)
    assert_nowhere("\n".join(setup.node.process.stderr_lines))


def test_secret_value_cannot_be_passed_as_argument(setup: SecretSetup) -> None:
    set_token = ("secrets", "set", "token")
    assert setup.node.type(*set_token, SECRET, "--endpoint", "https://a.example").code == 2
    assert setup.node.type(*set_token, "--value", SECRET).code == 2
