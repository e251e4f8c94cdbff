"""A typed agent on real nodes: its calls, its bad input and its published schemas."""

import json
import re
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.gateways.a2a.card import SCHEMAS
from tests.howto.page import Page
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("processes")

PAGE = Page.read(Path(__file__).parents[2] / "docs/reference/agents.md", "Typed agents").text
SALES, MESSAGE = re.findall(r"```(?:python|text)\n(.*?)\n```", PAGE, re.DOTALL)
CALLER = """
import asyncio, decimal
from akshi import Fault, a2a, typed

type Amounts = dict[str, decimal.Decimal]

@typed
async def answer(queries: list[dict]) -> list[float | str]:
    assert queries
    calls = [a2a.request_async("ada/sales", query, returns=Amounts) for query in queries]
    results = await asyncio.gather(*calls, return_exceptions=True)
    return [each.code if isinstance(each, Fault) else float(each["amount"]) for each in results]
"""
NATIVE = """
from akshi_agent import BadInput, serve

def answer(task):
    if task.data is None:
        raise BadInput("send a list")
    return {"count": len(task.data)}

serve(answer)
"""
REGION = {"type": "string", "enum": ["north", "south"]}


@pytest.fixture(scope="module")
def mesh():
    with world.directory() as parent:
        (parent / "sales.py").write_text(SALES)
        (parent / "caller.py").write_text(CALLER)
        caller = world.agent(
            "caller", parent / "caller.py", capabilities=["a2a"], peers=["ada/sales"]
        )
        ada = world.node(parent, "ada", world.agent("sales", parent / "sales.py"))
        bob = world.node(parent, "bob", f"[clients]\nport = 0\n{caller}")
        with world.running(ada, bob):
            ada.trust(bob, "a2a:sales", address=False)
            bob.trust(ada)
            bob.must("trust", "add", "ada", "--tag", "books")
            bob.wait_linked(ada)
            ada.wait_agents_ready()
            world.wait_until(lambda: not bob.type("agents", "list", "ada").code, "ada's agents")
            yield SimpleNamespace(ada=ada, bob=bob)


def schemas_in(listed):
    return {key: listed[key] for key in ("input_schema", "output_schema")}


def test_bad_input_names_the_field_and_leaves_a_pool_member_healthy(mesh):
    for _ in range(4):
        result = mesh.bob.ask("@books/sales", '{"year": "2026"}')["result"]
        assert result["metadata"]["code"] == "invalid-input"
        assert result["status"]["message"]["parts"] == [{"text": MESSAGE}]
    (listed,) = mesh.bob.must("agents", "list", "ada", "--json").objects
    assert listed["health"]["state"] == "ready"
    assert mesh.ada.must("agents", "show", "sales", "--json").objects[0]["failed_in_row"] == 0
    assert "Traceback" not in mesh.ada.must("agents", "logs", "sales").out
    total = mesh.bob.process.client.request("@books/sales", {"region": "north"})
    assert total == {"amount": "12.50"}


def test_bad_input_does_not_reset_the_count_of_real_failures(mesh):
    for text, code in (("[]", "guest-error"), ("7", "invalid-input")):
        assert mesh.bob.ask("self/caller", text)["result"]["metadata"]["code"] == code
    assert mesh.bob.must("agents", "show", "caller", "--json").objects[0]["failed_in_row"] == 1


def test_agent_calls_a_typed_agent_on_another_node(mesh):
    queries = [{"region": "north"}, {"region": "north", "year": 1999}]
    task = mesh.bob.ask("self/caller", json.dumps(queries))
    assert not task["why"]
    assert task["result"]["artifacts"][0]["parts"] == [{"data": [12.5, "invalid-input"]}]


def test_join_suggests_json_for_a_typed_agent(mesh):
    line = mesh.ada.must("invite", "--name", "cy", "--allow", "a2a:sales").out
    with world.directory() as parent:
        cy = world.node(parent, "cy")
        with world.running(cy):
            hints = cy.join(line, "--name", "ada").err
            assert "task send ada/sales --data JSON" in hints
            assert "agents list ada --json" in hints
            assert "hello" not in hints
            sent = cy.must("task", "send", "ada/sales", "--data", '{"region": "north"}')
    assert "12.50" in sent.out


def test_every_listing_has_the_same_schemas(mesh):
    schemas = schemas_in(mesh.ada.must("agents", "list", "--json").objects[0])
    assert schemas["input_schema"]["properties"]["region"] == REGION
    assert schemas["output_schema"]["required"] == ["amount"]
    assert '"south"' in mesh.ada.must("agents", "show", "sales").out
    assert schemas_in(mesh.bob.must("agents", "list", "ada", "--json").objects[0]) == schemas

    (added,) = mesh.bob.must("client", "add", "app", "--allow", "a2a:ada/sales", "--json").objects
    headers = {"authorization": f"Bearer {added['token']}"}
    url = added["mcp_url"].removesuffix("mcp")
    with httpx.Client(base_url=url, headers=headers, timeout=world.WAIT_S) as http:
        card = http.get("a2a/ada/sales/.well-known/agent-card.json").json()
        call = {
            "jsonrpc": "2.0",
            "id": 1,
            "method": "tools/call",
            "params": {"name": "list_agents"},
        }
        (listed,) = http.post("mcp", json=call).json()["result"]["structuredContent"]["agents"]
    assert schemas_in(listed) == schemas  # and not those of bob's own agent
    (texts,) = (
        item["params"] for item in card["capabilities"]["extensions"] if item["uri"] == SCHEMAS
    )
    assert {key: json.loads(text) for key, text in texts.items()} == schemas


def test_schemas_follow_the_approved_code_and_survive_a_restart():
    with world.directory() as parent:
        source = parent / "sales.py"
        source.write_text(SALES)
        node = world.node(parent, "cy", world.agent("sales", source))

        def shown():
            return node.must("agents", "show", "sales", "--json").objects[0]

        def approve():
            node.must("agents", "reload", "sales", "--approve")
            node.wait_agents_ready()
            return shown()

        with world.running(node):
            node.wait_agents_ready()
            source.write_text(SALES.replace("south", "west"))
            node.start()
            node.wait_agents_ready()  # with the approved copy
            assert shown()["input_schema"]["properties"]["region"] == REGION
            assert "west" in approve()["input_schema"]["properties"]["region"]["enum"]

            source.write_text(SALES.replace("amount: Decimal", "amount: bytes"))
            assert "Total.amount" in node.type("agents", "reload", "sales", "--approve").err
            assert "input_schema" in shown()
            # Unlike a reload, a start runs whatever is approved.
            node.must("agents", "stop", "sales")
            cid = file_cid(load_config(None, home=node.home).agent("sales"))
            node.process.client.call(agent_operations.approve, "sales", cid)
            node.must("agents", "start", "sales")
            node.wait_agents_ready()
            assert "input_schema" not in shown()
            assert "Total.amount" in node.must("agents", "show", "sales").out

            source.write_text("def answer(task): return 'untyped'")
            assert not approve().keys() & {"input_schema", "schema_problem"}


@needs_jail
def test_native_agent_reads_data_of_any_size_and_raises_bad_input():
    with world.directory() as parent:
        (parent / "count").mkdir()
        (parent / "count/main.py").write_text(NATIVE)
        config = f'name = "count"\ntier = 2\nsource = "{parent}/count"\n'
        config += 'command = ["python3", "main.py"]\n'
        node = world.node(parent, "di", f"[[agents]]\n{config}")
        with world.running(node):
            assert node.process.client.request("self/count", ["ø" * 99] * 3_000) == {"count": 3_000}
            assert node.ask("self/count", "hello")["result"]["metadata"]["code"] == "invalid-input"


BANK = """
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Literal
import akshi

@dataclass
class Deposit:
    amount: Decimal
    # kind: Literal["in"] = field(default="in", init=False)

@dataclass
class Withdrawal:
    amount: Decimal
    # kind: Literal["out"] = field(default="out", init=False)

@akshi.typed
def answer(order: Deposit | Withdrawal) -> str:
    return repr(order)
"""
BANK_TEST = """
import akshi_testing, pytest

@pytest.mark.filterwarnings("default")  # the forked command inherits this suite's filters
def test_bank():
    assert "Deposit" in akshi_testing.request("bank.py", {"amount": 1})
"""


@pytest.mark.job("night")
def test_commands_warn_of_an_unreachable_class_until_it_has_a_tag():
    with world.directory() as parent:
        source = parent / "project/bank.py"
        source.parent.mkdir()
        source.write_text(BANK)
        source.with_name("test_bank.py").write_text(BANK_TEST)
        node = world.node(parent, "cy")
        dev = ("agents", "dev", str(source), "--once")
        texts = [node.must("agents", "add", str(source)).err]
        texts.append(node.must("agents", "test", str(source.parent)).out)
        with world.running(node):
            texts.append(node.must(*dev, '{"amount": 1}').err)
            doctor = node.type("doctor")
            texts.append(doctor.out + doctor.err)
            for text in texts:
                assert "Withdrawal can arrive as Deposit" in text
                assert "Literal" in text
            source.write_text(BANK.replace("# ", ""))
            tagged = node.must(*dev, '{"amount": 1.123456789012345678, "kind": "out"}')
            assert "Withdrawal(amount=Decimal('1.123456789012345678')" in tagged.out
            node.must("agents", "reload", "bank", "--approve")
            assert "ambiguous" not in tagged.err + node.type("doctor").out


def test_commands_refuse_a_number_that_a_float_rounds(mesh, tmp_path):
    query = '{"region": "north", "year": 2026.000000000000000001}'
    inputs = tmp_path / "queries.jsonl"
    inputs.write_text(f"{query.replace('01}', '00}')}\n{query}\n{query}\n")
    why = "2026.000000000000000001 would be rounded to the float 2026.0"
    sent = mesh.ada.type("task", "send", "self/sales", "--data", query)
    mapped = mesh.ada.type("task", "map", "self/sales", str(inputs), "-o", f"{inputs}.out")
    assert (sent.code, mapped.code) == (2, 2)
    assert why in sent.err
    assert f"line 2: {why}" in mapped.err
    assert not inputs.with_suffix(".jsonl.out").exists()
