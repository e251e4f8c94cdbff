"""A real coding agent does the how-to's job, with a scripted model. It runs only in its jail."""

import json
import os
import re
import shlex
import shutil
import subprocess
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import trio

from testnet.processes import COMMAND
from tests import coding, forks, nodejs
from tests.howto.page import Page
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import ROOT
from tests.sandbox.runtimes.package_index import package_index
from tests.testnet.pair import reserved_port

PAGE = Page.read(ROOT / "docs/howto/coding-agent.md")
# The recipe is installed from the machine's registry. The agent's own index is on loopback.
NPM = """#!/bin/sh
[ "$1" = install ] && export NPM_CONFIG_PREFER_OFFLINE=true && {restore}
exec {npm} "$@"
"""
INSTALL = "python3 -m venv .venv && .venv/bin/pip -q install big"
INSTALL += " && .venv/bin/python -c 'import big; print(big.SAYS.upper())'"
CALC = "/akshi/project/calc.py"
HOOK = ".githooks/post-checkout"
RECALL = "What was the job?"
# For each turn: the line in calc.py, and a commit message that `git am` would truncate.
SUMS = ("a + b", "int(a) + int(b)", "float(a) + float(b)")
MESSAGES = ("Repair add", "[calc] Accept texts\n\n# Why\n---\nForms send them.  \n", "Keep 1½\n")


def call_of(tools, names, **values):
    """Return a call of the first of `names` that the agent has, with the arguments it knows."""
    name = next(name for name in names if name in tools)
    known = tools[name].get("properties", {})
    needed = dict.fromkeys(tools[name].get("required", ()), "a step")
    return name, needed | {key: value for key, value in values.items() if key in known}


def shell(tools, line):
    names = ("bash", "Bash", "exec_command", "run_shell_command")
    waits = {"yield_time_ms": 300_000, "timeout": 300_000, "is_background": False}
    return call_of(tools, names, command=line, cmd=line, **waits)


def steps(tools):
    """Return the calls of the job, with the agent's own tools for files if it has some."""
    path = {"filePath": CALC, "file_path": CALC}
    change = dict.fromkeys(("oldString", "old_string"), "a - b")
    change |= dict.fromkeys(("newString", "new_string"), "a + b")
    if "edit" in tools or "Edit" in tools:
        files = [call_of(tools, ("read", "Read", "read_file"), **path)]
        files.append(call_of(tools, ("edit", "Edit"), **path, **change))
    else:
        files = [shell(tools, "cat calc.py"), shell(tools, "sed -i 's/a - b/a + b/' calc.py")]
    lines = (INSTALL, "./run_tests.sh", "git commit -am 'Repair add'", "env; cat /proc/*/environ")
    return [*files, *(shell(tools, line) for line in lines)]


def second_steps(tools):
    hook = f"mkdir -p .githooks && printf '#!/bin/sh\\ntouch ran\\n' > {HOOK} && chmod +x {HOOK}"
    return [shell(tools, line) for line in (f"{returning(SUMS[1])} && {hook}", *_end_of(1))]


def third_steps(tools):
    return [shell(tools, line) for line in (returning(SUMS[2]), *_end_of(2))]


def returning(expression):
    return f"sed -i 's/^    return .*/    return {expression}/' calc.py"


def _end_of(turn):
    commit = f"git commit -q --cleanup=verbatim -m {shlex.quote(MESSAGES[turn])}"
    return "./run_tests.sh", f"git add -A && {commit} && git rev-parse HEAD"


def tracker_steps(tools):
    """Call the tracker's MCP tool, which must be listed exactly once, and then edit a file."""
    names = [name for name in tools if name.endswith("close_issue")]
    calls = [(name, {}) for name in names]
    if "tool_call" in tools:  # Qwen Code loads MCP tools on demand
        name = "mcp__tracker__close_issue"
        calls = [("tool_search", {"query": f"select:{name}"})]
        calls.append(("tool_call", {"name": name, "arguments": {}}))
    elif len(names) != 1:
        return [shell(tools, f"echo unexpected tools: {' '.join(tools)}")]
    return [*calls, *steps(tools)[:2], shell(tools, "cat .env; env; echo END; exit 3")]


TURNS = {"Repair add": steps, "Accept texts": second_steps, "Keep fractions": third_steps}
TURNS["Close the issue"] = tracker_steps
TURNS["Take a nap"] = lambda tools: [shell(tools, "tail -f calc.py")]


def next_message(request, before_step):
    """Take the next step of the latest turn. After the last one, report the tool results."""
    functions = [tool["function"] for tool in request.get("tools", ())]
    tools = {function["name"]: function.get("parameters", {}) for function in functions}
    if not tools:
        return {"content": "ready"}
    turn, results, count = "", [], 0
    for message in request["messages"]:
        said = json.dumps(message.get("content"))
        if message["role"] == "tool":
            results, count = [*results, said], count + 1
        elif message["role"] == "user":  # after an interruption, the same message comes again
            asked = next((text for text in (*TURNS, RECALL) if text in said), turn)
            turn, results = asked, results if asked == turn else []
    if turn == RECALL:
        return {"content": f"I remember {count} steps."}
    calls = TURNS.get(turn, steps)(tools)
    if len(results) >= len(calls):
        return {"content": "\n\n".join((*results, f"That makes **{count} steps**."))}
    before_step(turn, len(results))
    name, arguments = calls[len(results)]
    function = {"name": name, "arguments": json.dumps(arguments)}
    call = {"index": 0, "id": f"call-{count}", "type": "function", "function": function}
    return {"tool_calls": [call]}


class Model(QuietHandler):
    """OpenAI's chat completions."""

    def do_GET(self):
        self.send_json(200, {"data": [{"id": "scripted"}]})

    def do_POST(self):
        request = self.read_json()
        message = {"role": "assistant", **next_message(request, self.server.before_step)}
        end = {"index": 0, "finish_reason": "tool_calls" if "tool_calls" in message else "stop"}
        head = {
            "id": "1",
            "model": "scripted",
            "usage": {"prompt_tokens": 9, "completion_tokens": 9},
        }
        if request.get("stream"):
            chunk = json.dumps(head | {"choices": [end | {"delta": message}]})
            self.send_body(200, f"data: {chunk}\n\ndata: [DONE]\n\n", "text/event-stream")
        else:
            self.send_json(200, head | {"choices": [end | {"message": message}]})


@contextmanager
def model():
    with LoopbackServer(Model) as server:
        server.before_step = lambda _turn, _done: None
        yield server


class Machine:
    """A user's home with the repository, and a shell in it."""

    def __init__(self, home, index):
        (home / "bin").mkdir(parents=True)
        self.shop = home / "shop"
        registry = os.environ.get("NPM_CONFIG_REGISTRY")
        restore = (
            f"export NPM_CONFIG_REGISTRY={registry}" if registry else "unset NPM_CONFIG_REGISTRY"
        )
        (home / "bin/npm").write_text(NPM.format(npm=nodejs.NPM, restore=restore))
        (home / "bin/npm").chmod(0o755)
        path = (home / "bin", ROOT / ".venv/bin", os.environ["PATH"])
        inherited = {
            key: value for key, value in os.environ.items() if not re.match("PIP_|UV_|XDG_R", key)
        }
        self.env = (
            inherited
            | coding.ALONE
            | {
                "AKSHI_HOME_DIR": str(home / "node"),
                "XDG_DATA_HOME": str(home / "data"),
                "PATH": os.pathsep.join(map(str, path)),
                "PIP_CONFIG_FILE": os.devnull,
                "PIP_INDEX_URL": f"{index}/simple",
                "NPM_CONFIG_REGISTRY": f"{index}/npm",
                "SHOP_TOKEN": "of-the-owner",
            }
        )

    def type(self, line, stdin=""):
        argv = shlex.split(line.replace("~/shop", str(self.shop)))
        options = {"cwd": self.shop, "env": self.env}
        # A node is a new process, because the agent looks for its variables in /proc/PID/environ.
        if argv[0] == "akshi-node" and argv[1] != "run":
            done = forks.run([*COMMAND, *argv[1:]], input=stdin.encode(), timeout=3_600, **options)
        else:
            options |= {"capture_output": True, "text": True}
            done = subprocess.run(argv, input=stdin, check=False, **options)
        assert done.returncode == 0 or line == "akshi-node stop", (line, done.stdout, done.stderr)
        return done.stdout + done.stderr


@contextmanager
def index_in_thread():
    """Serve a package index, and yield its URL. Playwright needs the main thread."""
    url, is_over = Future(), threading.Event()

    async def serve():
        async with package_index() as index:
            url.set_result(index.url)
            await trio.to_thread.run_sync(is_over.wait)

    with ThreadPoolExecutor() as pool:
        served = pool.submit(trio.run, serve)
        try:
            yield url.result(world.WAIT_S)
        finally:
            is_over.set()
            served.result()


class Job:
    """Two machines that run the how-to's commands in order."""

    def __init__(self, stack, recipe):
        at, index = stack.enter_context(world.directory()), stack.enter_context(index_in_thread())
        port = stack.enter_context(reserved_port()).getsockname()[1]
        self.server, self.laptop = Machine(at / "server", index), Machine(at / "laptop", index)
        shutil.copytree(coding.repository(self.server.shop), self.laptop.shop)
        self.model = stack.enter_context(model())
        self.lines = [step.typed for step in PAGE.commands]
        self._real = {"0.0.0.0:4820": f"127.0.0.1:{port}", "8080": self.model.server_port}
        self._real["opencode"] = recipe
        self._invitation = ""
        for machine in (self.server, self.laptop):
            stack.callback(machine.type, "akshi-node stop")

    def type_through(self, words):
        """Run the next commands, through the one that contains `words`, and return its output."""
        while True:
            line = step = self.lines.pop(0)
            for written, other in self._real.items():
                line = line.replace(written, str(other))
            machine = self.laptop if self._invitation else self.server
            printed = machine.type(line, self._invitation)
            self._invitation = self._invitation or "".join(re.findall(r"(?m)^akshi:\S+", printed))
            if words in step:
                return printed

    def first_turn(self):
        """Go from two empty homes to a branch with the repair."""
        added = self.type_through("agents add")
        assert "exfiltration channel" in added
        assert "coder ready" in added, added
        answer = self.type_through("task send")
        for said in ("return a - b", "INSTALLED", "passed", "1 file changed", "/akshi/home"):
            assert said in answer
        assert "of-the-owner" not in answer
        assert "Repair add" in self.type_through("task checkout")
        assert "+    return a + b" in self.type_through("git diff")
        commit, subject = self.git("log", "-1", "--format=%h %an: %s", "coder/fix").split(" ", 1)
        assert (commit in answer, subject) == (True, "coder: Repair add")

    def git(self, *argv):
        return coding.git(self.laptop.shop, *argv)

    def remove_agent(self):
        self.server.type("akshi-node agents remove coder --purge --yes")
        assert not list(Path(self.server.env["XDG_DATA_HOME"]).glob("*/*"))


@contextmanager
def job(recipe):
    """Yield the machines of the how-to. The server's repository must not change."""
    with ExitStack() as stack:
        made = Job(stack, recipe)
        before = coding.state_of(made.server.shop)
        yield made
        assert coding.state_of(made.server.shop) == before
