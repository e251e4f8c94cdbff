"""The wheel with the newest dependencies that it allows, which is what pipx and uv tool install."""

import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest

from tests import deciding, installs, readme
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import TIMEOUT_S, Node
from tests.releases.record import dialling

pytestmark = pytest.mark.slow("extended", first=True)

TEST_TOOLS = "httpx hypothesis pyte pytest pytest-randomly pytest-timeout pytest-trio pytest-xdist"
# The unit tests of each guard that calls a library.
GUARD_TESTS = (
    "identity/test_*.py",
    "sandbox/rules/test_*.py",
    "sandbox/reader/test_office.py",
    "attacks/test_database.py",
    "akshi_mesh/api/test_server.py",
    "akshi_mesh/authoring/test_requirements.py",
    "akshi_mesh/config/test_edit.py",
    "akshi_mesh/features/secrets/test_guessable_values.py",
    "akshi_mesh/features/secrets/test_vault.py",
    "akshi_mesh/gateways/dashboard/test_markdown.py",
    "akshi_mesh/gateways/dashboard/test_server.py",
    "akshi_mesh/http/test_client.py",
    "akshi_mesh/http/test_messages.py",
    "akshi_mesh/presentation/test_exact.py",
    "akshi_mesh/presentation/test_prose.py",
    "akshi_mesh/transport/test_handshake.py",
    "akshi_mesh/transport/test_nats_wire.py",
)
WEB_APP = """
import contextlib, os
from akshi_mesh.client import connect

stack = contextlib.ExitStack()
node = stack.enter_context(connect(home="bob"))
node.request("alice/shipping", {"weight_kg": 1})  # the workers inherit this connection

def app(environ, start_response):
    parcel = {"weight_kg": int(environ["QUERY_STRING"])}
    price = node.request("alice/shipping", parcel, returns=float)
    start_response("200 OK", [("Worker", str(os.getpid()))])
    return [str(price).encode()]
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    wheel = installs.build_wheel(installs.ROOT, tmp_path_factory.mktemp("wheel"))
    environment = tmp_path_factory.mktemp("unlocked")
    installs.install(environment, "--refresh", wheel, "gunicorn")
    return installs.install(environment, *installs.as_locked(*TEST_TOOLS.split()))


def test_unit_tests_of_the_guards_pass(python):
    files = [file for pattern in GUARD_TESTS for file in deciding.matching(f"tests/{pattern}")]
    done = subprocess.run(
        [python, "-m", "pytest", "-q", "-pno:cacheprovider", "-m", "not job", *files],
        cwd=installs.ROOT,
        env=os.environ | {"HYPOTHESIS_PROFILE": "ci"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-6_000:] + done.stderr


@contextmanager
def gunicorn(python, folder):
    """Serve `WEB_APP` with three forked workers, and yield an HTTP client for it."""
    (folder / "web.py").write_text(WEB_APP)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "--workers=3", "--timeout=0", f"--bind=fd://{listener.fileno()}"]
        server = subprocess.Popen(
            [python.with_name("gunicorn"), *options, "web:app"],
            cwd=folder,
            env=os.environ | {"HOME": str(folder)},
            pass_fds=[listener.fileno()],
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    with server, httpx.Client(base_url=url, timeout=TIMEOUT_S, trust_env=False) as client:
        try:
            yield client
        finally:
            server.terminate()


@pytest.mark.job("night")
def test_each_caller_of_a_preloaded_gunicorn_gets_its_own_answer(python, tmp_path):
    path = f"{python.parent}{os.pathsep}{os.environ['PATH']}"
    readme.assert_two_node_example_works(tmp_path, os.environ | {"PATH": path})
    alice = Node(tmp_path / "alice", python)
    bob = Node(tmp_path / "bob", python)
    alice.did = alice.command("whoami")
    weights = range(1_000)
    with alice.running(*LISTEN), bob.running(*dialling(alice)), gunicorn(python, tmp_path) as web:
        with ThreadPoolExecutor(12) as pool:
            responses = list(pool.map(lambda weight: web.get(f"/?{weight}"), weights))
    assert [response.text for response in responses] == [f"{2 * weight}.0" for weight in weights]
    assert len({response.headers["worker"] for response in responses}) == 3
