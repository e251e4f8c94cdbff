"""Small programs whose results depend on defaults, and how each is asked.

A release runs them itself, and leaves its home as programs.tar.xz and their results as
results.json (record.py). test_programs.py asks the same programs in that home, after the upgrade.
"""

import json
import re
import secrets
import shutil
from concurrent.futures import ThreadPoolExecutor

import httpx

from tests.releases.nodes import PATIENCE_S
from tests.sandbox.worker.components import component

OLD = "0ab1d61e"  # runs all programs; later releases run those in `OF_ALL`
NAMES = ("ann", "bob", "cy")

_SERVE = """import sqlite3, types, urllib.request
from akshi_agent import serve
state = types.SimpleNamespace({state})
def answer(task):
    name, url = task.text.split()
    {keep}
    urllib.request.urlopen(url).read()
    return {kept}
serve(answer)
"""
NATIVE = {
    "global": _SERVE.format(state="", keep="state.name = name", kept="state.name"),
    "file": _SERVE.format(
        state="",
        keep="with open('/tmp/work.txt', 'w') as file: file.write(name)",
        kept="open('/tmp/work.txt').read()",
    ),
    "sqlite": _SERVE.format(
        state="db=sqlite3.connect(':memory:')",
        keep="pass",
        kept="state.db.execute('SELECT ?', [name]).fetchone()[0]",
    ),
}
FETCHER = """import sys, urllib.request
urllib.request.urlopen({url!r})
print(sys.stdin.read())
"""
PYTHON = {
    "counter": '''"""Not for other eyes."""
import akshi
def answer(task):
    url = task.text.split()[1]
    number = int(akshi.http.fetch(url).text) + 1
    akshi.http.fetch(f"{url}/{number}")
    return str(number)
''',
    "censor": """import akshi, re, time
assistant = akshi.Assistant("Answer.", model="plain")
def answer(task):
    text = assistant.run(task)
    time.sleep(0.5)
    return re.sub("[0-9]+", "[removed]", text)
""",
    "forgetful": """import akshi
answer = akshi.Assistant("Answer.", model="counting").run
""",
    "tools": """import akshi
def answer(task):
    def save(note: str) -> str:
        return akshi.http.fetch(f"{task.text}/save/{note}").text
    def show() -> str:
        return akshi.http.fetch(f"{task.text}/show").text
    return akshi.Assistant("Use tools.", model="plain", tools=[save, show]).run(task)
""",
    "pools": """import akshi, asyncio, concurrent.futures, urllib.parse
async def get(url):
    place = urllib.parse.urlsplit(url)
    reader, writer = await asyncio.open_connection(place.hostname, place.port)
    writer.write(f"GET {place.path} HTTP/1.1\\r\\nhost: {place.netloc}\\r\\n\\r\\n".encode())
    return (await reader.read()).decode().split()[-1]
async def gathered(urls):
    return await asyncio.gather(*map(get, urls))
def answer(task):
    kind, url = task.text.split()
    if kind == "coroutines":
        return " ".join(asyncio.run(gathered([url] * 3)))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return " ".join(got.text for got in pool.map(akshi.http.fetch, [url] * 3))
""",
    "prompter": """import akshi
def answer(task):
    return akshi.inference.prompt("hi", model=task.text).text
""",
    "parts": """def answer(task):
    return [{"text": "42"}, {"data": {"unit": "pages"}}]
""",
    "reckoner": """import akshi
def answer(task):
    return str(int(akshi.a2a.wait([akshi.a2a.send("self/parts", "")], 300_000).text))
""",
}
FEATURES = {
    "try_table": "(func (try_table))",
    "struct": "(type $s (struct)) (func $new (drop (struct.new $s))) (start $new)",
    "externref": "(table 1 externref)",
    "call_ref": "(type $t (func)) (func (param (ref $t)) (call_ref $t (local.get 0)))",
}
_OK = '[{"text": "ok"}]'
_ANSWERS = f"(call $answer (i32.const 0) (i32.const 2048) (i32.const {len(_OK)}))"
_RIGHTS = """[agents.capabilities]
http_fetch = true
inference = true
a2a = true
[agents.endpoints]
allowed = ["private GET {url}"]
[agents.peers]
allowed = ["self/parts"]
[agents.spend]
daily = "9.00USD"
per_action = "0.05USD"
[agents.limits]
wall_clock_s = 300
"""


def write_files(work):
    """Write the programs beside the home `work/home`."""
    for name, text in NATIVE.items():
        (work / name).mkdir()
        (work / name / "agent.py").write_text(text)
    for name, text in PYTHON.items():
        (work / f"{name}.py").write_text(text)
    for name, wat in FEATURES.items():
        extra = f"{wat} (data (i32.const 2048) {json.dumps(_OK)})"
        (work / f"{name}.wasm").write_bytes(component(_ANSWERS, extra=extra))


def _route(name, url, provider="openai", model=None, more=""):
    head = f'[[router.routes]]\nname = "{name}"\nprovider = "{provider}"\n'
    return f'{head}model = "{model or name}"\nbase_url = "{url}"\n{more}'


def config(release, url):
    """Return the runtime.toml for a server at `url`."""
    rights, is_old = _RIGHTS.format(url=url), release == OLD
    parts = ['[mesh]\nlisten = "off"\n[clients]\nport = 0\n[spend]\ndaily = "99.00USD"\n']
    parts += [_route(name, f"{url}/v1") for name in ("plain", "counting", "small")]
    parts += [_route("dear", f"{url}/v1", more='price_in = "3.00USD"\nprice_out = "15.00USD"\n')]
    parts += [_route("ollama", url, "ollama")]
    parts += [_route("cloud", url, "ollama", "gpt-oss:120b-cloud")] * is_old
    for name in NATIVE:
        native = f'source = "../{name}"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
        web = rights.replace("a2a = true\n", "")  # it would keep tasks from overlapping
        parts += [f'[[agents]]\nname = "{name}"\n{native}{web}']
    parts += [f'[[agents]]\nname = "{one}"\nsource = "../{one}.py"\n{rights}' for one in PYTHON]
    for name in FEATURES if is_old else ():
        parts += [f'[[agents]]\nname = "{name}"\nwasm_path = "../{name}.wasm"\n']
    return "".join(parts)


def patience_s(release):
    """Return how long the server waits for requests that overlap: long where they must."""
    return 0.7 if release == OLD else PATIENCE_S / 4


def _outcome(node, task_id):
    node.api.post("/v1/task_watch", json={"task_id": task_id})  # it ends with the task
    task = node.post("task_get", task_id=task_id)
    return task["text"] or task["why"]


def _ask(agent, text=""):
    return lambda node, url: _outcome(node, node.send(f"self/{agent}", text.format(url=url)))


def _three_at_once(agent, path):
    def ask(node, url):
        sent = [node.send(f"self/{agent}", f"{name} {url}/{path}") for name in NAMES]
        answers = [_outcome(node, one) for one in sent]
        is_mixed_up = len(set(answers)) == 1 and answers[0] in NAMES  # the last to write, by chance
        return "one name three times" if is_mixed_up else answers

    return ask


def _seen_by_sender(node, _url):
    done = node.run("task", "send", "self/censor", "What does Ann earn?", "--timeout", "5m")
    return {"answer": done.stdout.strip(), "sees the number": "91000" in done.stderr}


def _second_turn(node, _url):
    body = {"target": "self/forgetful", "text": "hi", "context_id": secrets.token_hex(8)}
    return [_outcome(node, node.post("task_send", **body)["id"]) for _ in range(2)]


def _client(node, *rights):
    """Return a client with a new token, at the port of clients."""
    done = node.run("client", "add", f"c{secrets.token_hex(4)}", *rights)
    url = re.search(r"http://127\.0\.0\.1:\d+", done.stderr)[0]
    headers = {"authorization": f"Bearer {done.stdout.strip()}"}
    return httpx.Client(base_url=url, headers=headers, timeout=PATIENCE_S)


def _requests(node, _url):
    """Ask the port of clients as other programs do."""
    messages = [{"role": "user", "content": "hi"}]
    with _client(node, "--allow=inference:*", "--allow=a2a:counter") as client:

        def chat(model, **more):
            body = {"model": model, "messages": messages, **more}
            return client.post("/v1/chat/completions", json=body)

        with ThreadPoolExecutor() as pool:
            of_ollama = [one.json() for one in pool.map(chat, ["ollama"] * 3)]
        hinted = {"model": "plain", "input": "hi", "top_logprobs": 2}
        card = client.get("/a2a/self/counter/.well-known/agent-card.json").raise_for_status()
        return {
            "logit_bias": chat("plain", logit_bias={"50256": -100}).status_code,
            "top_logprobs": client.post("/v1/responses", json=hinted).status_code,
            "ollama": [one["choices"][0]["message"]["content"] for one in of_ollama],
            "docstring in the card": "other eyes" in card.text,
        }


def _add_fetcher(node, url):
    """Return the exit code of `agents add` for a program that fetches before it reads its task."""
    folder = node.home.parent / "fetcher"
    folder.mkdir()
    (folder / "agent.py").write_text(FETCHER.format(url=url))
    code = node.run("agents", "add", folder, "--tier", "2", "--allow", "http_fetch").returncode
    shutil.rmtree(folder)
    return code


OF_ALL = {
    "a native agent with a global": _three_at_once("global", "meet/global"),
    "a native agent with a file in /tmp": _three_at_once("file", "meet/file"),
    "a Python agent that counts at a server": _three_at_once("counter", "count"),
    "an Assistant whose answer is censored": _seen_by_sender,
    "an Assistant in a conversation": _second_turn,
    "an Assistant that saves and shows in one turn": _ask("tools", "{url}"),
    "a pool of threads": _ask("pools", "threads {url}/meet/threads"),
    "requests of coroutines": _ask("pools", "coroutines {url}/meet/coroutines"),
}
OF_OLD = {
    "a native agent with sqlite3 in an attribute": _three_at_once("sqlite", "meet/sqlite"),
    "a prompt within per_action": _ask("prompter", "dear"),
    "a prompt for a model with a small context": _ask("prompter", "small"),
    "a prompt for a cloud model without prices": _ask("prompter", "cloud"),
    "requests of other programs": _requests,
    "the text of an answer with data": _ask("reckoner"),
    **{f"a component with {name}": _ask(name) for name in FEATURES},
    "agents add of a program that fetches first": _add_fetcher,
}


def results(node, release, url):
    """Return the result of each program of `release`, from the running `node`."""
    asks = OF_ALL | (OF_OLD if release == OLD else {})
    with ThreadPoolExecutor(len(asks)) as pool:
        return dict(zip(asks, pool.map(lambda ask: ask(node, url), asks.values()), strict=True))
