"""Unmodified Google ADK and Strands programs use an agent through its card: `make test-frameworks`.

They run with the node in a network namespace that has only a loopback interface.
"""

import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.akshi_mesh.gateways.partner_agents import PLAIN, QUERY, SALES, TOTAL
from tests.promises import world
from tests.promises.world import ROOT

pytestmark = pytest.mark.slow("frameworks")

PYTHONS = {"adk": ROOT / ".venv-frameworks", "strands": ROOT / ".venv-frameworks" / "strands"}
SERVER_PORT = 8001  # the namespace has no other listener
GUIDE = """
def answer(task):
    if task.text == "book":
        return "booked for " + task.ask("Which city?").text
    if task.text == "recall":
        return "|".join(one.text for one in task.history)
    for word in ("one ", "two ", "three"):
        task.write(word)
    return "one two three"
"""


@pytest.fixture(scope="module")
def heard():
    """Return the responses that each framework received."""
    user = ["--map-root-user"] if os.geteuid() else []
    alone = ["unshare", *user, "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # Keep the shell as pid 1, where `akshi-node` would act as a container's init process.
    shell = ["sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"]
    command = [*alone, *shell, sys.executable, "-m", __name__]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_adk_gets_full_answer_keeps_history_and_replies_to_question(heard):
    assert heard["adk"] == [
        "one two three",
        "count|one two three",
        "Which city?",
        "booked for Porto",
    ]


def test_strands_gets_full_answer_and_question(heard):
    assert heard["strands"] == ["one two three", "Which city?", "booked for Porto"]


def test_adk_calls_typed_agent(heard):
    (answer,) = heard["typed"]
    data = json.loads(re.sub(r"</?a2a_datapart_json>", "", answer))
    assert data.get("data", data) == TOTAL


def test_adk_receives_megabyte_of_text_and_image(heard):
    assert heard["large"] == ["0123456789" * 100_000, "80000 bytes"]


def test_thought_of_adk_server_is_left_out_only_with_the_setting(heard):
    assert heard["thoughts"] == ["Let me think.\n42", "42"]


def main():
    with world.directory() as parent:
        config = "[clients]\nport = 0\n" + server_agent("aloud", "")
        config += server_agent("quiet", "hide_thoughts = true")
        allow = []
        for name, code in {"guide": GUIDE, "plain": PLAIN, "sales": SALES}.items():
            (source := parent / f"{name}.py").write_text(code)
            config += world.agent(name, source)
            allow += ["--allow", f"a2a:{name}"]
        with world.running(node := world.node(parent, "ada", config)):
            (made,) = node.must("client", "add", "app", *allow, "--json").objects
            guide, plain, sales = made["client"]["base_urls"]
            token = made["token"]
            heard = {name: run(name, parent, guide, token) for name in PYTHONS}
            heard["typed"] = run("adk", parent, sales, token, json.dumps(QUERY))
            heard["large"] = run("adk", parent, plain, token, "text 1000000", "image 80000")
            heard["thoughts"] = ask_adk_server(node, parent)
            print(json.dumps(heard))


def server_agent(name, settings):
    url = f"http://127.0.0.1:{SERVER_PORT}"
    return (
        f'[[agents]]\nname = "{name}"\nurl = "{url}"\n{settings}\n'
        f'[agents.endpoints]\nallowed = ["private {url}"]\n'
    )


def environment(home):
    return {"HOME": str(home), "OTEL_SDK_DISABLED": "true"}


def run(name, home, *arguments):
    command = [PYTHONS[name] / "bin" / "python", Path(__file__).with_name(f"with_{name}.py")]
    output = subprocess.check_output([*command, *arguments], env=environment(home), text=True)
    return output.splitlines()


def ask_adk_server(node, home):
    def listens():
        assert server.poll() is None, "the server has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", SERVER_PORT)) == 0

    command = [PYTHONS["adk"] / "bin" / "python", Path(__file__).with_name("adk_server.py")]
    with subprocess.Popen([*command, str(SERVER_PORT)], env=environment(home)) as server:
        try:
            world.wait_until(listens, "ADK server")
            return [node.ask(f"self/{name}", "6 * 7?")["text"] for name in ("aloud", "quiet")]
        finally:
            server.kill()


if __name__ == "__main__":
    main()
