"""Two real nodes, one of which shares its mock models with the other."""

import json
import threading
from contextlib import ExitStack, contextmanager, suppress
from types import SimpleNamespace

from akshi_mesh.features.spend import operations as spend
from testnet.proxies import running_proxies
from tests.http_server import LoopbackServer, QuietHandler
from tests.patient import PATIENT
from tests.promises import world

ASKER = """import akshi

def weather(city: str) -> str:
    "Tell the weather."
    return "sunny"

def answer(task):
    if task.text == "default":
        return akshi.inference.prompt("hi").model
    return akshi.Assistant("Help.", tools=[weather], model=task.text).run("Oslo?")
"""
BUDGET = '[agents.spend]\ndaily = "{}"\n'
# A prompt reserves 0.02 USD for 200 tokens, and costs 0.01 USD for 100.
PRICES = 'price_in = "0.00USD"\nprice_out = "100.00USD"\nmax_tokens = 200\n'
COST = "0.01USD"


class Provider(QuietHandler):
    """Streams the first words of its answer, and the rest once `may_finish` is set."""

    def do_POST(self):
        self.server.bodies.append(self.read_json())
        self.send_response(200)
        self.end_headers()
        if self.path.endswith("embeddings"):
            self.wfile.write(b'{"data": [{"embedding": [0.5, 2.0]}]}')
            return
        self.send_event(choices=[{"delta": {"content": "one two three " * 5}}])
        self.server.may_finish.wait(world.WAIT_S)
        usage = {"prompt_tokens": 5, "completion_tokens": 100}
        with suppress(OSError):
            self.send_event(choices=[{"delta": {}, "finish_reason": "stop"}], usage=usage)

    def send_event(self, **event):
        self.wfile.write(f"data: {json.dumps(event)}\n\n".encode())


def route(name, settings, model="m"):
    return f'[[router.routes]]\nname = "{name}"\nprovider = "openai"\nmodel = "{model}"\n{settings}'


def configs(provider_port, asker):
    """Return the runtime.toml of the server and of the laptop."""
    url = f'base_url = "http://127.0.0.1:{provider_port}/v1"\n'
    server = route("paid", url + PRICES) + route("free", url) + route("private", url)
    server += route("borrowed", 'node = "laptop"\n', "own-free")
    laptop = "[clients]\nport = 0\n" + route("paid", 'node = "server"\n' + PRICES, "paid")
    for name in ("free", "private", "missing", "borrowed"):
        laptop += route(name, 'node = "server"\n', name)
    laptop += route("outdated", 'node = "server"\n', "paid")
    # The budget of `own-paid` covers one reservation, so its fallback needs the first one released.
    for name, prices, daily in (("own-free", "", "100USD"), ("own-paid", PRICES, "0.02USD")):
        laptop += route(name, url + prices)
        laptop += world.agent(name, asker, capabilities=["inference"]) + BUDGET.format(daily)
        laptop += f'[agents.route_profile]\nprefer = "paid"\nfallback = "{name}"\n'
    return server, laptop


@contextmanager
def linked_nodes():
    with ExitStack() as stack:
        provider = stack.enter_context(LoopbackServer(Provider))
        provider.bodies = []
        provider.may_finish = threading.Event()
        directory = stack.enter_context(world.directory())
        (directory / "asker.py").write_text(ASKER)
        server_config, laptop_config = configs(provider.server_port, directory / "asker.py")
        server = world.node(directory, "server", server_config)
        laptop = world.node(directory, "laptop", laptop_config)
        server.process.command = laptop.process.command = PATIENT
        proxies = stack.enter_context(running_proxies())
        stack.enter_context(world.running(server))
        stack.callback(laptop.process.stop)
        laptop.start(listen="off")
        address = proxies.add("laptop", "server", server.address)
        line = server.must(
            "invite", "--name", "laptop", "--address", address, "--allow", "inference:free"
        ).out
        assert "models add server/free" in laptop.join(line, "--name", "server").err
        yield SimpleNamespace(server=server, laptop=laptop, provider=provider, proxies=proxies)


def share(mesh, *options):
    mesh.server.must("trust", "add", "laptop", *options)


def ask(mesh, model, content="hi", **options):
    messages = [{"role": "user", "content": content}]
    return mesh.client.chat.completions.create(model=model, messages=messages, **options)


def payments(node):
    """Return the amount and state of each payment, oldest first, once all are settled."""

    def listed():
        found = node.process.client.call(spend.payments, limit=200)
        return [(str(payment.amount), payment.standing) for payment in reversed(found)]

    world.wait_until(lambda: all(state != "reserved" for _, state in listed()), "settlement")
    return listed()


def start_answer(mesh):
    """Return a paid response that has begun to stream."""
    mesh.provider.may_finish.clear()
    stream = ask(mesh, "paid", stream=True)
    next(chunk for chunk in stream if chunk.choices[0].delta.content)
    return stream
