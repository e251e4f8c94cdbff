"""A laptop uses a server's models. Both are real nodes, and the providers are mocks."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import openai
import pytest

from sandbox.rules.budget import Money
from tests import strict_providers as strict
from tests.akshi_mesh.features.inference.cli import KEY, add, answers_for_official_clients
from tests.akshi_mesh.features.inference.shared_models import (
    COST,
    ask,
    linked_nodes,
    payments,
    share,
    start_answer,
)
from tests.akshi_mesh.gateways.served_models import Served
from tests.promises import world

pytestmark = pytest.mark.slow("extended")


@pytest.fixture(scope="module")
def nodes():
    with linked_nodes() as linked:
        yield linked


@pytest.fixture
def mesh(nodes, request):
    """The linked nodes, and a new API client on the laptop, which has its own circuit breaker."""
    share(nodes, "--allow", "inference:paid", "--budget", "50USD/day", "--rate", "none")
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


def total_micro(node):
    return sum(Money.parse(amount).micro for amount, state in payments(node) if state != "released")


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


def test_adding_shared_model_explains_each_failure(mesh):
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


def test_large_images_and_embeddings_reach_lender(mesh):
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
    with pytest.raises(openai.PermissionDeniedError, match=r"no budget.*--budget 2\.00USD/day"):
        ask(mesh, "paid")
    assert mesh.provider.bodies == []


def test_rate_limit_applies_to_a_free_model(mesh):
    share(mesh, "--rate", "1/d")
    ask(mesh, "free")
    with pytest.raises(
        openai.RateLimitError, match=r"on server: exceeded the rate limit of 1/d.*--rate"
    ):
        ask(mesh, "free")


def test_fifty_concurrent_requests_stay_within_ten_cents(mesh):
    spent_micro = total_micro(mesh.server)
    share(mesh, "--budget", str(Money(spent_micro + 100_000, "USD")))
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


@pytest.mark.job("processes")
def test_withdrawing_the_permission_ends_a_running_answer(mesh):
    stream = start_answer(mesh)
    mesh.server.must("trust", "remove", "laptop", "--right", "inference:paid")
    with pytest.raises(openai.APIError, match="interrupted: the model is not shared"):
        list(stream)
    assert payments(mesh.server)[-1] == ("0.02USD", "aborted_unknown")


def test_disconnecting_client_is_charged_the_real_cost_on_both_nodes(mesh):
    start_answer(mesh).close()
    mesh.laptop.must("status")  # gives the node time to notice
    mesh.provider.may_finish.set()
    assert payments(mesh.server)[-1] == payments(mesh.laptop)[-1] == (COST, "committed")


def test_lost_link_books_real_cost_once(mesh):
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
