"""A coding agent adapts to its model's limits and errors. tests/frameworks uses real agents."""

from functools import partial

import pytest

from tests.coding import coder, repository
from tests.frameworks.small_context import NAME, LongJob, serving
from tests.promises.world import directory, node, running, wait_until
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("extended"), needs_jail]

TEMPLATE = "$model $context_tokens $answer_tokens $prompt_tokens $images $modalities $HOME"
TEMPLATE += " $coarse_context_tokens"
ASK = """import json, sys, urllib.request
for size in sys.argv[1:]:
    body = {"model": "default", "messages": [{"role": "user", "content": "x" * int(size)}]}
    try:
        url = "http://akshi.internal/v1/chat/completions"
        urllib.request.urlopen(url, json.dumps(body).encode()).read()
    except OSError:
        pass
print("All is well.")
"""


@pytest.fixture(scope="module")
def server():
    with directory() as at:
        at.chmod(0o755)
        repository(at / "shop")
        found = node(at, "server", coder(at, settings="capabilities.inference = true"))
        (at / "program/home/ask.py").write_text(ASK)
        (at / "program/home/settings.akshi-template").write_text(TEMPLATE)
        with running(found):
            yield found


def use(server, kind, url, *more):
    options = ("--url", url, "--model", NAME, "--name", "it", "--replace", "--no-key", "--no-test")
    server.must("models", "add", kind, *options, "--price-in=0.00USD", "--price-out=0.00USD", *more)


def send(server, text, *more, conversation="one"):
    options = ("--conversation", conversation, "--timeout", "5m", *more)
    return server.type("task", "send", "self/coder", text, *options)


def test_agent_settings_follow_route_change_within_conversation(server, tmp_path):
    (shot := tmp_path / "shot.png").write_bytes(b"\x89PNG\r\n\x1a\n")
    with serving("llama.cpp", LongJob()) as url:
        use(server, "llama.cpp", url)
        told = send(server, "sh cat ~/settings", "--file", str(shot)).out
        assert told == 'I run it.\n\ndefault 32768 8192 24576 true ["text", "image"] $HOME 32768\n'
        assert '"began": "new"' in send(server, "recall").out, "the agent goes on"
    with serving("ollama", LongJob(sees=False)) as url:
        use(server, "ollama", url, "--num-ctx", "40000", "--max-tokens", "1000")
        told = send(server, "sh cat ~/settings", "--file", str(shot)).out
        assert 'default 40000 1000 39000 false ["text"] $HOME 32768' in told
        assert told.startswith("The model does not accept images")
        assert '"began": "resume"' in send(server, "recall").out, "it has started again"


def test_turn_fails_if_last_prompt_was_refused_despite_agent_success(server):
    with serving("llama.cpp", LongJob()) as url:
        use(server, "llama.cpp", url)
        failed = send(server, "sh python3 ~/ask.py 9 200000")
        assert failed.code == 5
        assert "failed: AgentFailed: the provider of model it returned 400" in failed.err
        assert "its files are kept" in failed.err
        assert send(server, "sh true").code == 0, "the next turn begins afresh"
        assert send(server, "sh python3 ~/ask.py 200000 9").out.endswith("All is well.\n")


def test_session_rejected_by_model_is_replaced_only_if_that_helps(server):
    say = partial(send, server, conversation="refused")
    with serving("llama.cpp", job := LongJob()) as url:
        use(server, "llama.cpp", url)
        assert say("think 100000").code == 0
        failed = say("sh echo once >> ~/runs; python3 ~/ask.py 200000")
        assert "`context_tokens`" in failed.err
        renewed = say("think 50000").out
        assert renewed.startswith("The model has refused the agent's session")
        assert '"began": "new"' in renewed
        assert "user (not finished): sh echo once" in renewed
        assert say("sh cat ~/runs").out.count("once") == 1, "no command runs again"
        job.context = 1
        assert say("think 1").code == 5
        assert '"think 50000"]' in say("recall").out, "it has its session back"


def test_agent_retrying_its_model_reports_wait_reason(server):
    with serving("llama.cpp", LongJob()) as url:
        use(server, "llama.cpp", f"{url}/wrong/v1")
        task = server.must("task", "send", "self/coder", "retry", "--no-wait").out.strip()
        wait_until(lambda: "waits for its model" in server.must("task", "get", task).out, "a step")
        use(server, "llama.cpp", url)
        assert server.must("task", "watch", task).out.endswith("ready\n")
