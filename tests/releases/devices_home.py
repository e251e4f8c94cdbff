"""A home with what release 0.5.0 introduced.

The desktop is in a device group with a laptop, and uses the laptop's model. It has an assistant
with memory, two named schedules, and a coding agent from a recipe file. The recorder and
test_devices_home.py both use this module.
"""

import json
import os
import re
from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler
from tests.releases import belongings
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "devices.tar.xz"
FACTS = "devices.json"
FACT = "likes green tea"
RECIPE = """title = "Shell"
version = "1.0.0"
packages = { any = "shell-agent" }
program = "agent"
executables = ["agent"]
home = { ".shell/settings" = "url=$models_url" }
"""
# Stands in for npm, so that the recorder needs no registry.
NPM = """#!/bin/sh
mkdir -p node_modules/shell-agent && cp "$0.agent" node_modules/shell-agent/agent
echo '{}' > package-lock.json
"""


class _Model(QuietHandler):
    """Stores `FACT` when told to, and otherwise answers whether the prompt contains it."""

    def do_POST(self):
        body = self.read_json()
        message = {"role": "assistant", "content": f"knows: {FACT in str(body['messages'])}"}
        if "Remember" in str(body["messages"][-1]["content"]):
            function = {"name": "remember", "arguments": json.dumps({"fact": FACT})}
            call = {"index": 0, "id": "1", "type": "function", "function": function}
            message = {"role": "assistant", "tool_calls": [call]}
        choice = {"index": 0, "finish_reason": "tool_calls" if "tool_calls" in message else "stop"}
        usage = {"prompt_tokens": 9, "completion_tokens": 9}
        choice["delta" if body.get("stream") else "message"] = message
        text = json.dumps({"id": "1", "model": "big", "usage": usage, "choices": [choice]})
        if body.get("stream"):
            text = f"data: {text}\n\ndata: [DONE]\n\n"
        self.send_body(200, text, "text/event-stream" if body.get("stream") else "application/json")


@contextmanager
def model_of(laptop):
    """Serve a model during the block, and configure it in the stopped node `laptop`."""
    with LoopbackServer(_Model) as server:
        (laptop.home / "runtime.toml").write_text(
            '[[router.routes]]\nname = "big"\nprovider = "openai"\nmodel = "big"\n'
            f'base_url = "{server.url}/v1"\n'
        )
        yield


def _add_recipe_agent(desktop, work):
    (work / "bin").mkdir()
    (work / "bin/npm.agent").write_text(f"#!/usr/bin/python3\n{belongings.CODER}")
    for name in ("npm", "node"):
        (work / "bin" / name).write_text(NPM)
        (work / "bin" / name).chmod(0o755)
    (work / "shell.toml").write_text(RECIPE)
    env = {"PATH": f"{work}/bin:{os.environ['PATH']}", "XDG_DATA_HOME": str(work / "data")}
    options = ("--workspace", work / "shop", "--accept-recipe", "--no-indexes", "--no-trial")
    desktop.command("agents", "add", work / "shell.toml", *options, env=env)


def populate(work, commit):
    """Create the homes `desktop` and `laptop` in `work`, and return what the desktop reports."""
    # node.db stores the path of the built-in assistant, which should not be the recorder's own.
    python = installed(commit, under=work) / ".venv/bin/python"
    desktop, laptop = (Node(work / name, python) for name in ("desktop", "laptop"))
    desktop.command("init")
    laptop.command("init")
    belongings.write_folders(work)
    listen = ("--listen", "127.0.0.1:0")
    with model_of(laptop), desktop.running(*listen), laptop.running("--listen", "off"):
        address = ("--address", desktop.post("status")["listen"])
        added = desktop.run("devices", "add", "laptop", "--own-name", "desktop", *address)
        laptop.command("join", "--accept", typed=added.stdout)
        wait_for(lambda: [row for row in desktop.post("devices_list") if row["state"] == "online"])
        desktop.command("models", "add", "laptop/big", "--default")
        desktop.command("agents", "add", "assistant")
        desktop.command("memory", "on", "assistant")
        desktop.ask("self/assistant", "Remember what I like.")
        cron = ("--cron", "0 7 29 2 *", "--timezone", "Asia/Tokyo", "--name", "leap-day")
        desktop.command("schedule", "add", "assistant", "Wake me.", *cron)
        interval = ("--every", "30d", "--notify", "never", "--name", "monthly")
        desktop.command("schedule", "add", "assistant", "Sum up.", *interval)
        desktop.answer(desktop.post("schedule_run", agent="assistant/monthly")["task"])
        _add_recipe_agent(desktop, work)
        return {
            "folder": str(work),
            "recovery_code": re.search(r"recovery code: (\S+)", added.stderr)[1],
            **{route: desktop.post(route) for route in ("memory_list", "schedule_list")},
            **{route: desktop.post(route) for route in ("devices_list", "trust_list")},
        }
