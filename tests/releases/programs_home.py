"""The homes in programs.tar.xz, whose agents depended on the defaults of their release.

Releases 0.1 to 0.10 recorded them. Each archive has the agents' files, a client's token, and the
home without its runtime.toml, because that file names the port of the test's server.
"""

import json
import threading
from collections import Counter
from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler

ARCHIVE = "programs.tar.xz"
OF_0_1 = "0ab1d61e"
OF_0_2 = "87278921"
# Each gets "NAME URL", keeps the name while it fetches the URL, and then returns it.
NATIVE = ("global", "file", "sqlite")
# `counter` gets the same text, reads a number from the URL, and stores the next one there.
PYTHON = (
    *("counter", "censor", "forgetful", "tools", "pools"),
    *("prompter", "parts", "reckoner", "mixed"),
)
# Only the home of 0.1 has these components. Each uses the WebAssembly feature that it is named for.
COMPONENTS = ("try_table", "struct", "externref", "call_ref")
_OVERLAP_S = 0.7  # how long a request waits for others, which must not come
# `poller` prompts four times, and uses 40 % of the default fuel after each answer. `modest` has no
# budget for its model, and one of its folders does not exist.
_LIMITED = """[[agents]]
name = "poller"
wasm_path = "../poller.wasm"
[agents.capabilities]
inference = true
[[agents]]
name = "modest"
wasm_path = "../modest.wasm"
[agents.capabilities]
inference = true
filesystem = true
[agents.filesystem]
allowed = ["../file", "../unmounted"]
[agents.route_profile]
prefer = "dear"
"""
_RIGHTS = """[agents.capabilities]
http_fetch = true
inference = true
[agents.endpoints]
allowed = ["private GET {url}"]
[agents.limits]
wall_clock_s = 300
"""


def _route(name, url):
    head = f'[[router.routes]]\nname = "{name}"\nprovider = "openai"\n'
    return f'{head}model = "{name}"\nbase_url = "{url}/v1"\n'


def config(release, url):
    """Return the home's runtime.toml for a server at `url`."""
    rights = _RIGHTS.format(url=url)
    parts = ['[mesh]\nlisten = "off"\n[clients]\nport = 0\n', _route("plain", url)]
    parts += [_route("dear", url), 'price_in = "3.00USD"\nprice_out = "15.00USD"\n']
    for name in NATIVE:
        native = f'source = "../{name}"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
        parts += [f'[[agents]]\nname = "{name}"\n{native}{rights}']
    for name in PYTHON:
        parts += [f'[[agents]]\nname = "{name}"\nsource = "../{name}.py"\n{rights}']
    for name in COMPONENTS if release == OF_0_1 else ():
        parts += [f'[[agents]]\nname = "{name}"\nwasm_path = "../{name}.wasm"\n']
    return "".join([*parts, _LIMITED])


class _Server(LoopbackServer):
    """Serves a model and a counter. It holds each read, so that tasks overlap if they can."""

    def __init__(self):
        super().__init__(_Handler)
        self.count = 0
        self._open = Counter()
        self._changed = threading.Condition()

    def page(self, path):
        name, _, number = path.strip("/").partition("/")
        if number:
            self.count = int(number)
            return "stored"
        count = self.count
        with self._changed:
            self._open[name] += 1
            self._changed.notify_all()
            if not self._changed.wait_for(lambda: self._open[name] > 1, _OVERLAP_S):
                self._open[name] -= 1
        return str(count)


class _Handler(QuietHandler):
    def do_GET(self):
        self.send_body(200, self.server.page(self.path), "text/plain")

    def do_POST(self):
        request = self.read_json()
        said = {"role": "assistant", "content": "No."}
        if request.get("stream"):
            event = json.dumps({"choices": [{"delta": said, "finish_reason": "stop"}]})
            self.send_body(200, f"data: {event}\n\ndata: [DONE]\n\n", "text/event-stream")
        else:
            answer = {"choices": [{"message": said, "finish_reason": "stop"}]}
            self.send_json(200, answer)


@contextmanager
def serving():
    with _Server() as server:
        yield server.url
