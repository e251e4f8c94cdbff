"""A laptop uses a server's models. Both are real nodes, and the providers are mocks."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import openai
import pytest

from akshi_mesh.features.spend import operations as spend
from sandbox.rules.budget import Money
from testnet.proxies import running_proxies
from tests import strict_providers as strict
from tests.akshi_mesh.features.inference.test_commands import KEY, add, answers_for_official_clients
from tests.akshi_mesh.gateways.test_models import Served
from tests.patient import PATIENT
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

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


class Provider(BaseHTTPRequestHandler):
    """Streams the first words of its answer, and the rest once `may_finish` is set."""

    def do_POST(self):
        self.server.bodies.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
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

    def log_message(self, *_):
        pass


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


@pytest.fixture(scope="module")
def nodes():
    with linked_nodes() as linked:
        yield linked


@contextmanager
def linked_nodes():
    with ExitStack() as stack:
        provider = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
        provider.bodies = []
        provider.may_finish = threading.Event()
        threading.Thread(target=provider.serve_forever, args=(0.02,)).start()
        stack.callback(provider.shutdown)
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


@pytest.fixture
def mesh(nodes, request):
    """The linked nodes, and a new API client on the laptop, which has its own circuit breaker."""
    share(nodes, "--allow", "inference:paid", "--spend", "50USD/day", "--rate", "none")
    nodes.laptop.wait_linked(nodes.server)
    nodes.provider.bodies.clear()
    nodes.provider.may_finish.set()
    name = "".join(filter(str.isalnum, request.node.name))[-40:]
    with ExitStack() as stack:
        client = Served(nodes.laptop, None, stack).client(name, "inference:*", spend="9USD/day")
        nodes.client = client.with_options(max_retries=0, timeout=world.WAIT_S)
        yield nodes
    nodes.provider.may_finish.set()
    nodes.proxies.heal("laptop", "server")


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


def total_micro(node):
    return sum(Money.parse(amount).micro for amount, state in payments(node) if state != "released")


def start_answer(mesh):
    """Return a paid response that has begun to stream."""
    mesh.provider.may_finish.clear()
    stream = ask(mesh, "paid", stream=True)
    next(chunk for chunk in stream if chunk.choices[0].delta.content)
    return stream


def test_added_model_has_the_lenders_prices_and_is_not_local(mesh):
    added = mesh.laptop.must("models", "add", "server/paid", "--name", "far")
    assert "0.00USD in, 100.00USD out" in added.out
    listed = mesh.laptop.must("models", "list", "--json").objects[-1]
    assert (listed["node"], listed["is_local"], listed["price_out"]) == (
        "server",
        False,
        "100.00USD",
    )
    assert ask(mesh, "far").cost == COST
    assert payments(mesh.laptop)[-1] == payments(mesh.server)[-1] == (COST, "committed")
    records = mesh.server.must("audit", "tail", "--json").objects
    assert {record["originator"] for record in records if record["function"]} == {mesh.laptop.did}


def test_adding_explains_what_is_wrong(mesh):
    for words, reason in (
        (["server/private"], "may use: paid, free"),
        (["server"], "has several models"),
        (["nobody/free"], "no trusted node is named 'nobody'"),
        (["server/paid", "--price-in", "0USD"], "server sets the prices"),
        (["server/free", "--name", "x", "--num-ctx", "9"], "set it on that node"),
    ):
        assert reason in mesh.laptop.type("models", "add", *words).err


@pytest.mark.parametrize(
    ("provider", "model"), [("anthropic", "claude-sonnet-5"), ("ollama", "qwen3")]
)
def test_agents_and_all_three_apis_call_tools(mesh, provider, model):
    with strict.serving_providers(KEY) as providers:
        add(mesh.server, provider, "--url", providers.url(provider), "--model", model, "--no-test")
        share(mesh, "--allow", f"inference:{provider}")
        mesh.laptop.must("models", "add", f"server/{provider}")
        assert "sunny" in mesh.laptop.ask("self/own-free", provider)["text"]
        assert answers_for_official_clients(mesh.laptop, provider) == ["It is sunny"] * 3
    mesh.laptop.must("client", "remove", "app")
    assert mesh.laptop.must("secrets", "list", "--json").objects == []


def test_large_images_and_embeddings_arrive(mesh):
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64," + "A" * 1_200_000}}
    ask(mesh, "free", [image])
    assert mesh.provider.bodies[-1]["messages"][0]["content"] == [image]
    assert mesh.client.embeddings.create(model="free", input="a").data[0].embedding == [0.5, 2.0]


def test_unshared_missing_and_borrowed_models_are_refused_alike(mesh):
    share(mesh, "--allow", "inference:borrowed", "--allow", "a2a:*", "--cap", "inference")
    for model in ("private", "missing", "borrowed"):
        with pytest.raises(openai.APIError, match=f"not shared.*--allow inference:{model}"):
            ask(mesh, model)
    assert mesh.provider.bodies == []


def test_higher_price_and_missing_budget_are_refused(mesh):
    with pytest.raises(openai.APIError, match=r"now cost 0\.00USD in, 100\.00USD out"):
        ask(mesh, "outdated")
    mesh.server.must("trust", "remove", "laptop", "--cap", "spend")
    with pytest.raises(openai.PermissionDeniedError, match=r"no budget.*--spend 2\.00USD/day"):
        ask(mesh, "paid")
    assert mesh.provider.bodies == []


def test_rate_limit_applies_to_a_free_model(mesh):
    share(mesh, "--rate", "1/d")
    ask(mesh, "free")
    with pytest.raises(openai.RateLimitError, match="on server: exceeded the rate limit of 1/d"):
        ask(mesh, "free")


def test_fifty_concurrent_requests_stay_within_ten_cents(mesh):
    spent_micro = total_micro(mesh.server)
    share(mesh, "--spend", str(Money(spent_micro + 100_000, "USD")))
    mesh.provider.may_finish.clear()
    with ThreadPoolExecutor(50) as pool:
        calls = [pool.submit(ask, mesh, "paid") for _ in range(50)]
        world.wait_until(
            lambda: sum(call.done() for call in calls) + len(mesh.provider.bodies) == 50, "verdicts"
        )
        mesh.provider.may_finish.set()
    errors = [call.exception() for call in calls if call.exception()]
    assert len(mesh.provider.bodies) == 5
    assert len(errors) == 45
    assert any(error.status_code == 402 and "0.00USD is left" in error.message for error in errors)
    assert total_micro(mesh.server) - spent_micro == 50_000


def test_withdrawing_the_permission_ends_a_running_answer(mesh):
    stream = start_answer(mesh)
    mesh.server.must("trust", "remove", "laptop", "--right", "inference:paid")
    with pytest.raises(openai.APIError, match="interrupted: the model is not shared"):
        list(stream)
    assert payments(mesh.server)[-1] == ("0.02USD", "aborted_unknown")


def test_disconnecting_client_aborts_the_providers_request(mesh):
    start_answer(mesh).close()
    assert payments(mesh.server)[-1] == payments(mesh.laptop)[-1] == ("0.02USD", "aborted_unknown")


def test_cut_link_books_the_real_cost_once(mesh):
    earlier = len(payments(mesh.server))
    laptop_micro = total_micro(mesh.laptop)
    stream = start_answer(mesh)
    mesh.proxies.cut("laptop", "server")
    with pytest.raises(openai.APIError, match="paid on server was interrupted: the link was lost"):
        list(stream)
    world.wait_until(lambda: not mesh.server.is_linked(mesh.laptop.did), "lost link")
    mesh.provider.may_finish.set()
    assert payments(mesh.server)[earlier:] == [(COST, "committed")]
    assert 0 < total_micro(mesh.laptop) - laptop_micro < 10_000
    assert len(mesh.provider.bodies) == 1


def test_offline_lender_is_reported_and_the_fallback_answers(mesh):
    mesh.proxies.cut("laptop", "server")
    world.wait_until(lambda: not mesh.laptop.is_linked(mesh.server.did), "lost link")
    spent_micro = total_micro(mesh.laptop)
    with ThreadPoolExecutor() as pool:
        agents = ["own-free", "own-paid"]
        answers = pool.map(lambda name: mesh.laptop.ask(f"self/{name}", "default")["text"], agents)
        with pytest.raises(openai.APIError, match="model free on server: the node is offline"):
            ask(mesh, "free")
        assert list(answers) == agents
    assert total_micro(mesh.laptop) - spent_micro == 10_000
