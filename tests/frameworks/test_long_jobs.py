"""Each recipe adapts to its model: it summarizes in time, sends images, and fails over budget."""

import struct
import zlib
from contextlib import contextmanager
from pathlib import Path

import pytest

from akshi_mesh.features.agents import recipes
from tests import coding
from tests.frameworks.small_context import DONE, NAME, LongJob, serving
from tests.promises import world

pytestmark = [pytest.mark.slow("recipes"), pytest.mark.timeout(900)]


def screenshot():
    def chunk(data):
        return struct.pack(">I", len(data) - 4) + data + struct.pack(">I", zlib.crc32(data))

    head = b"IHDR" + struct.pack(">IIBBBBB", 64, 64, 8, 0, 0, 0, 0)
    rows = b"IDAT" + zlib.compress((b"\0" + bytes(range(64))) * 64)
    return b"\x89PNG\r\n\x1a\n" + b"".join(map(chunk, (head, rows, b"IEND")))


@pytest.fixture(scope="module", params=recipes.names())
def server(request):
    """A node that gets its agent before any model, so each test changes the route."""
    with world.directory() as at, pytest.MonkeyPatch.context() as patch:
        at.chmod(0o755)
        patch.chdir(at)
        patch.setenv("XDG_DATA_HOME", str(at / "data"))
        patch.setenv("NPM_CONFIG_PREFER_OFFLINE", "true")
        coding.repository(at / "shop")
        (at / "shot.png").write_bytes(screenshot())
        node = world.node(at, "server")
        with world.running(node):
            options = ("--workspace", "shop", "--name", "coder", "--budget", "5.00USD")
            added = node.must("agents", "add", request.param, *options, "--no-indexes")
            assert added.out == "coder ready\n", added
            yield node


@contextmanager
def route(server, kind, job, price="0.01USD"):
    with serving(kind, job) as url:
        options = ("--url", url, "--model", NAME, "--name", "it", "--replace", "--no-key")
        prices = ("--price-in", price, "--price-out", "0.01USD")
        server.must("models", "add", kind, *options, *prices, "--no-test")
        yield job


def send(server, conversation, *more):
    options = ("--conversation", conversation, "--timeout", "10m", *more)
    return server.type("task", "send", "self/coder", "Mend what you see.", *options)


def sizes(job):
    return [tokens for tokens, _ in job.requests]


@pytest.mark.parametrize("kind", ["llama.cpp", "ollama", "anthropic"])
def test_job_with_screenshot_completes_after_two_summaries(server, kind):
    with route(server, kind, LongJob()) as job:
        done = send(server, kind, "--file", "shot.png")
    print(sizes(job))
    assert (done.code, done.out.strip().endswith(DONE)) == (0, True), done
    assert "metadata" not in done.out
    assert (job.summaries, job.too_long) == (2, [])
    assert job.images
    assert job.has_found, "its search works"
    assert len(job.requests) == job.steps + 3, "it asks for nothing else, such as a title"


def test_conversation_continues_on_smaller_model_without_vision(server):
    with route(server, "ollama", LongJob(131_072, steps_max=4)):
        assert send(server, "change").code == 0
    with route(server, "llama.cpp", LongJob(40_960, sees=False, steps_max=2)) as job:
        done = send(server, "change", "--file", "shot.png")
    print(sizes(job))
    assert (done.code, done.out.strip().endswith(DONE)) == (0, True), done
    assert "The model does not accept images" in done.out
    assert not job.images
    assert job.summaries <= 1, "it does not sum up at each step"
    assert "of the long job" in str(job.requests[0]), "it remembers"


def test_conversation_continues_when_history_exceeds_new_models_context(server):
    with route(server, "ollama", LongJob(131_072, steps_max=16)):
        assert send(server, "long").code == 0
    with route(server, "llama.cpp", LongJob(steps_max=0)):
        done = send(server, "long")
    assert (done.code, done.out.strip().endswith(DONE)) == (0, True), done


def test_model_is_told_about_attached_file(server):
    Path("build 1.log").write_text("It fails.")
    with route(server, "llama.cpp", LongJob(steps_max=0)) as job:
        assert send(server, "file", "--file", "build 1.log").code == 0
    assert "build 1.log" in str(job.requests[0])


def test_job_fails_with_reason_when_budget_runs_out(server):
    with route(server, "llama.cpp", LongJob(summaries_wanted=99), price="40.00USD") as job:
        done = send(server, "dear")
    print(sizes(job))
    assert job.steps
    assert done.code == 5, done
    assert "failed: AgentFailed: budget_exceeded" in done.err
