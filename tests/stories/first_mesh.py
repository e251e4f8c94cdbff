"""Type the tutorial at a terminal on two fresh machines, with a scripted model as Ollama."""

import os
import re
import shlex
from contextlib import ExitStack

from akshi_mesh.process.home import shared_cache
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.akshi_mesh.features.inference.local_servers import TOOLS, serving
from tests.promises import world
from tests.testnet.pair import reserved_port

PROMPT = re.compile(
    r"(?P<question>you>|.*(?:\]|other machine|agent read):|recovery code:$) ?(?P<answer>.*)"
)
FIRST_ROW = 80  # characters of a question that are certain to be on one row
RENT = "The rent is 940 euros a month."


def script(task, results):
    if "milk" in task:
        note = ("append_note", {"path": "shopping", "text": "milk"})
        return "I added milk to your shopping list." if results else [note]
    if task == "How much is the rent?" and not results:
        return [("ask_agent", {"agent": "desktop/documents", "message": "rent"})]
    return RENT if RENT in "".join((task, *results)) else "ready"


def new_machine(folder, servers, stack):
    """Return the environment of a user who has no node yet. The node will use a free port."""
    home = folder / "node"
    home.mkdir(mode=0o700, parents=True)
    port = stack.enter_context(reserved_port()).getsockname()[1]
    (home / "runtime.toml").write_text(f'[mesh]\nlisten = "127.0.0.1:{port}"\n')
    (home / "runtime.toml").chmod(0o600)
    stack.callback(world.typed, home, "stop")
    own = {"HOME": str(folder), "AKSHI_HOME_DIR": str(home), "TZ": "Europe/Berlin"}
    own["XDG_CACHE_HOME"] = str(shared_cache(os.environ).parent)  # Python is compiled once
    return {**os.environ, **servers.environment, **own}


def unwrapped(text):
    return re.sub(r"[\s|]", "", text)


def type_step(step, environment, invitation, code, is_compared):
    """Run one command and answer its prompts as the page does. Return the screen's rows."""
    shown = [line for line in step.printed if line != "…"]
    with Terminal(*shlex.split(step.typed)[1:], env=environment) as terminal:
        for prompt in filter(None, map(PROMPT.fullmatch, shown)):
            answer = prompt["answer"].replace("akshi:…", invitation)
            if prompt["question"] == "recovery code:":
                answer = code
            if prompt["question"].startswith("Accept connections"):
                answer = "n"  # the test stays on loopback
            terminal.say(answer, at=prompt["question"].partition("…")[0][:FIRST_ROW].strip())
        if " chat" in step.typed:
            terminal.say("\x04")
        while terminal.read():
            pass
        screen = "\n".join(terminal.rows)
        assert terminal.process.wait(world.WAIT_S) == 0, screen
    parts = (unwrapped(part) for line in filter(is_compared, shown) for part in line.split("…"))
    # A tool gets one line, which says "running" if the chat saw the call before it ended.
    printed = unwrapped(screen.replace("tool (running):", "tool:"))
    assert re.search(".*".join(map(re.escape, parts)), printed), screen
    return screen


def follow(page, is_compared=lambda _line: True):
    """Follow the page. The screen must have each of its lines for which `is_compared` holds."""
    with world.directory() as directory, serving(script) as servers, ExitStack() as stack:
        servers.ollama = {"qwen3:14b": TOOLS}
        server = new_machine(directory / "s", servers, stack)
        desktop = new_machine(directory / "d", servers, stack)
        (directory / "d" / "Documents").mkdir()
        (directory / "d" / "Documents" / "lease.txt").write_text(RENT)
        on_desktop = page.text.partition("## On the desktop")[2].partition("## Back on")[0]
        invitation = code = ""
        for step in page.commands:
            machine = desktop if step.typed in on_desktop else server
            screen = type_step(step, machine, invitation, code, is_compared)
            if " devices add " in step.typed:
                (wrapped,) = re.findall(r"^akshi:[0-9A-Za-z\n]+$", screen, re.M)
                invitation = unwrapped(wrapped)
                (code,) = re.findall(r"recovery code: (\S+)", screen)
            if step.typed.endswith((" chat", " join")):  # the tests have no systemd
                assert "after each reboot" in screen
        for environment, assistant in ((server, "self/assistant"), (desktop, "server/assistant")):
            with Terminal("chat", env=environment) as terminal:
                terminal.say("", at=f"which one? [{assistant}]")
                terminal.see(f"chat with {assistant}")
        (note,) = (directory / "s" / "akshi-notes").iterdir()
        assert "milk" in note.read_text()
