"""A real coding agent does the how-to's job, with a scripted model. It runs only in its jail."""

import json
import os
import re
import shlex
import shutil
import subprocess
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import trio

from tests import coding
from tests.howto.page import Page, Step
from tests.promises import world
from tests.promises.world import ROOT
from tests.sandbox.runtimes.package_index import package_index
from tests.testnet.pair import reserved_port

PAGE = Page.read(ROOT / "docs/howto/coding-agent.md")
NODE_BIN = ROOT / ".venv-agents/bin"
# The recipe comes from the machine's registry; the agent's own index is on loopback.
NPM = """#!/bin/sh
[ "$1" = install ] && export NPM_CONFIG_PREFER_OFFLINE=true && {restore}
exec {npm} "$@"
"""
INSTALL = "python3 -m venv .venv && .venv/bin/pip -q install big"
INSTALL += " && .venv/bin/python -c 'import big; print(big.SAYS.upper())'"
CALC = "/akshi/project/calc.py"


def call_of(tools, names, **values):
    """Return a call of the first of `names` that the agent has, with the arguments it knows."""
    name = next(name for name in names if name in tools)
    known = tools[name].get("properties", {})
    needed = dict.fromkeys(tools[name].get("required", ()), "a step")
    return name, needed | {key: value for key, value in values.items() if key in known}


def shell(tools, line):
    names = ("bash", "exec_command", "run_shell_command")
    waits = {"yield_time_ms": 300_000, "timeout": 300_000, "is_background": False}
    return call_of(tools, names, command=line, cmd=line, **waits)


def steps(tools):
    """Return the calls of the job, with the agent's own tools for files if it has some."""
    path = {"filePath": CALC, "file_path": CALC}
    change = dict.fromkeys(("oldString", "old_string"), "a - b")
    change |= dict.fromkeys(("newString", "new_string"), "a + b")
    if "edit" in tools:
        files = [call_of(tools, ("read", "read_file"), **path)]
        files.append(call_of(tools, ("edit",), **path, **change))
    else:
        files = [shell(tools, "cat calc.py"), shell(tools, "sed -i 's/a - b/a + b/' calc.py")]
    lines = (INSTALL, "./run_tests.sh", "git commit -am 'Repair add'", "env; cat /proc/*/environ")
    return [*files, *(shell(tools, line) for line in lines)]


def next_message(request):
    """Take the next step; after the last one, say what the tools have answered."""
    functions = [one["function"] for one in request.get("tools", ())]
    tools = {one["name"]: one.get("parameters", {}) for one in functions}
    messages = request["messages"]
    results = [json.dumps(one["content"]) for one in messages if one["role"] == "tool"]
    if not tools:
        return {"content": "ready"}
    if "What was the job" in json.dumps(messages):
        return {"content": f"I remember {len(results)} steps."}
    if len(results) == len(calls := steps(tools)):
        return {"content": "\n".join(results)}
    name, arguments = calls[len(results)]
    function = {"name": name, "arguments": json.dumps(arguments)}
    call = {"index": 0, "id": f"call-{len(results)}", "type": "function", "function": function}
    return {"tool_calls": [call]}


class Model(BaseHTTPRequestHandler):
    """OpenAI's chat completions."""

    def do_GET(self):
        self.answer("application/json", json.dumps({"data": [{"id": "scripted"}]}))

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        message = {"role": "assistant", **next_message(request)}
        end = {"index": 0, "finish_reason": "tool_calls" if "tool_calls" in message else "stop"}
        head = {
            "id": "1",
            "model": "scripted",
            "usage": {"prompt_tokens": 9, "completion_tokens": 9},
        }
        if request.get("stream"):
            chunk = json.dumps(head | {"choices": [end | {"delta": message}]})
            self.answer("text/event-stream", f"data: {chunk}\n\ndata: [DONE]\n\n")
        else:
            self.answer(
                "application/json", json.dumps(head | {"choices": [end | {"message": message}]})
            )

    def answer(self, kind, text):
        self.send_response(200)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(data := text.encode())))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass


@contextmanager
def model():
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


class Machine:
    """A user's home with the repository, and a shell in it."""

    def __init__(self, home, index):
        (home / "bin").mkdir(parents=True)
        self.shop = home / "shop"
        registry = os.environ.get("NPM_CONFIG_REGISTRY")
        restore = (
            f"export NPM_CONFIG_REGISTRY={registry}" if registry else "unset NPM_CONFIG_REGISTRY"
        )
        (home / "bin/npm").write_text(NPM.format(npm=NODE_BIN / "npm", restore=restore))
        (home / "bin/npm").chmod(0o755)
        path = (home / "bin", ROOT / ".venv/bin", NODE_BIN, os.environ["PATH"])
        inherited = {
            key: one for key, one in os.environ.items() if not re.match("PIP_|UV_|XDG_R", key)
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
        options = {"cwd": self.shop, "env": self.env, "capture_output": True, "text": True}
        done = subprocess.run(argv, input=stdin, check=False, **options)
        assert done.returncode == 0 or line == "akshi-node stop", (line, done.stdout, done.stderr)
        return done.stdout + done.stderr


async def do_the_job(recipe):
    async with package_index() as index:
        await trio.to_thread.run_sync(_do_the_job, recipe, index.url)


def _do_the_job(recipe, index):
    lines = [step.typed for step in PAGE.steps if isinstance(step, Step)]
    assert len(lines) <= 9
    with ExitStack() as stack:
        at = stack.enter_context(world.directory())
        port = stack.enter_context(reserved_port()).getsockname()[1]
        server, laptop = Machine(at / "server", index), Machine(at / "laptop", index)
        shutil.copytree(coding.repository(server.shop), laptop.shop)
        before = coding.state_of(server.shop)
        real = {"0.0.0.0:4820": f"127.0.0.1:{port}", "8080": stack.enter_context(model())}
        for machine in (server, laptop):
            stack.callback(machine.type, "akshi-node stop")
        printed, invitation = [], ""
        for step in lines:
            line = step
            for written, other in {**real, "opencode": recipe}.items():
                line = line.replace(written, str(other))
            printed.append((laptop if invitation else server).type(line, invitation))
            invitation = invitation or "".join(re.findall(r"(?m)^akshi:\S+", printed[-1]))
        added, answer = printed[2], printed[-3]
        assert "way out" in added
        assert "coder ready" in added, added
        for said in ("return a - b", "INSTALLED", "passed", "1 file changed", "/akshi/home"):
            assert said in answer
        assert "of-the-owner" not in answer
        assert coding.git(laptop.shop, "log", "-1", "--format=%an: %s") == "coder: Repair add"
        assert "passed" in laptop.type("./run_tests.sh")
        assert coding.state_of(server.shop) == before
        server.type("akshi-node restart")
        again = "akshi-node task send server/coder 'What was the job?' --conversation fix"
        assert "I remember 6 steps." in laptop.type(f"{again} --timeout 5m")
        server.type("akshi-node agents remove coder --purge --yes")
        assert not list(Path(server.env["XDG_DATA_HOME"]).glob("*/*"))
