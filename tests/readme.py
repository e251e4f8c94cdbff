"""Run the README's examples as they are printed.

Ports are replaced with free ones, and a sleep with a poll for the awaited condition.
"""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from testnet.processes import COMMAND
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.promises import world
from tests.strict_providers import serving_providers
from tests.testnet.pair import reserved_port

ROOT = Path(__file__).parent.parent
README = (ROOT / "README.md").read_text(encoding="utf-8")


def blocks(language, text):
    return re.findall(rf"```{language}\n(.*?)```", text, flags=re.S)


BLOCKS = blocks("sh", README)
AGENT = blocks("python", README)[0]
CLERK = """\
def answer(task):
    if task.text == "shout":
        return task.ask("What shall I shout?").text.upper()  # suspends until you reply
    if task.text == "again" and task.history:
        return task.history[-1].text + "!"
    return task.text.upper()
"""
# The setup without questions. The tutorial's test answers the questions of a bare `chat`.
FIRST_CHAT = """\
akshi-node run --init --detach
akshi-node models add ollama --model llama3.2
akshi-node agents add assistant
akshi-node chat self/assistant
"""
SAVED_FILE = re.compile(r"Save this as `(\S+)`:\n\n```python\n(.*?)```", flags=re.S)
LIMIT_S = 540
ARRIVED = "until akshi-node records get orders 17 --home alice | grep -q Oslo; do sleep 0.1; done\n"


@contextmanager
def first_answer() -> Iterator[Callable[[str], Terminal]]:
    """Set up an assistant and chat; yield a function that does the same with an example."""
    with world.directory() as directory, serving_providers() as providers:
        (directory / "clerk.py").write_text(CLERK)
        env = {**os.environ, "AKSHI_HOME_DIR": str(directory / "home")}
        run = partial(subprocess.run, cwd=directory, env=env, input=b"", capture_output=True)
        ours = {"run": ["--listen", "off"], "models": ["--url", providers.url("ollama")]}

        def chat_after(script):
            *commands, chat = (shlex.split(line, comments=True) for line in script.splitlines())
            for program, *typed in commands:
                if program == "akshi-node":
                    done = run([*COMMAND, *typed, *ours.get(typed[0], [])])
                    assert done.returncode == 0, done
            return Terminal(*chat[1:], env=env)

        try:
            with chat_after(FIRST_CHAT) as terminal:
                terminal.say("call list_reminders {}", at="you>")
                terminal.see(": listed the schedules")  # after "tool" or "tool (running)"
                terminal.see("| It is")
            yield chat_after
        finally:
            run([*COMMAND, "stop"])


def assert_agent_example_works(directory, environment, *, text=README, **identity):
    (script,) = (block for block in blocks("sh", text) if "agents dev shipping.py" in block)
    assert "6.0" in run_script(script, directory, environment, text, **identity)


def assert_library_example_works(directory, environment, *, text=README, **identity):
    (script,) = (block for block in blocks("sh", text) if "--tier 2" in block)
    (directory / "median.py").write_text(blocks("python", text)[1])
    assert "2.0" in run_script(script, directory, environment, text, **identity)


def assert_two_node_example_works(directory, environment=None, *, text=README, **identity):
    """Run the examples with trust, a task, a record and an approval outside a clone."""
    script = "".join(block for block in blocks("sh", text) if "--home bob" in block)
    for name, source in SAVED_FILE.findall(text):
        (directory / name).write_text(source)
    stop = "for node in alice bob; do akshi-node stop --home $node || true; done"
    with reserved_port() as port:
        script = script.replace("4821", str(port.getsockname()[1])).replace("sleep 1\n", ARRIVED)
        output = run_script(script, directory, environment, text, on_failure=stop, **identity)
    assert re.search(r'city +"Oslo"\s+status +"packed"', output)
    assert re.search(r"^17 .*Oslo", output, flags=re.M), "the query finds the record"


def assert_testnet_example_works(directory, environment, *, text=README, **identity):
    (script,) = (block for block in blocks("sh", text) if "testnet up" in block)
    down = script.splitlines()[-1]
    assert "hello, mesh" in run_script(
        script, directory, environment, text, on_failure=down, **identity
    )


def run_script(script, directory, environment, text=README, *, on_failure="true", **identity):
    """Run `script` beside `text`'s agent, check its "# prints" comments, and return its output.

    Without an `environment`, the script uses this checkout's commands. `identity` has the
    arguments of `subprocess.run` that select another user.
    """
    (directory / "shipping.py").write_text(blocks("python", text)[0])
    if environment is None:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "AKSHI_HOME_DIR": str(directory / "home")}
    done = subprocess.run(
        ["bash", "-eu", "-c", f"trap '{on_failure}' ERR\n{script}"],
        cwd=directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
        **identity,
    )
    assert done.returncode == 0, done.stderr
    assert set(re.findall(r"# prints (\S+)", script)) <= set(done.stdout.split())
    return done.stdout
