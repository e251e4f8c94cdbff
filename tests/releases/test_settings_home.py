"""A home of release 0.11 with each retired key opens whole, and its agents gain nothing."""

import json
import tomllib
from types import SimpleNamespace

import pytest

from tests.releases import settings_home
from tests.releases.assistant_home import call, scripted_model
from tests.releases.copies_home import LISTEN, append, dialing
from tests.releases.nodes import FIXTURES, Node, unpack_home, wait_for
from tests.releases.settings_home import PAYERS, quantity
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

RELEASE = "0d406cc91"
RECORDED = json.loads((FIXTURES / RELEASE / settings_home.FACTS).read_text())
BUILT_IN = ("assistant", "handwritten")  # they are upgraded with the node, and need no approval
RETIRED_KEYS = (
    *("defaults", "large_responses", "decode_gzip_files", "entry_fields", "whole_batches"),
    *("edition", "tool_history", "hide_reasoning", "drop_unneeded_headers"),
)
IDLE_KEYS = (
    "token",
    "auth",
    "cors_origins",
    "otel_endpoint",
    "profile",
    "cost_weight",
    "quality_weight",
)


def keys_in(value):
    if isinstance(value, dict):
        return set(value) | keys_in(list(value.values()))
    return set().union(*map(keys_in, value)) if isinstance(value, list) else set()


def picked(row, keys):
    return {key: row.get(key) for key in keys}


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """Both nodes on this release, with what the server reported before any test changed it."""
    work = tmp_path_factory.mktemp("settings")
    for name in settings_home.HOMES:
        unpack_home(RELEASE, work, settings_home.ARCHIVE, below=name)
    server, office = (
        Node(work / name, since_ms=RECORDED["ended_ms"]) for name in settings_home.HOMES
    )
    with scripted_model() as model:
        file = server.home / "runtime.toml"
        file.write_text(file.read_text().replace(RECORDED["model_url"], model.url))
        assert keys_in(tomllib.loads(file.read_text())) >= {*RETIRED_KEYS, *IDLE_KEYS}
        with server.running(*LISTEN):
            found = {route: server.post(route) for route in settings_home.READS}
            with office.running(*dialing(server)):
                yield SimpleNamespace(server=server, office=office, model=model, found=found)


@pytest.mark.parametrize("name", sorted(RECORDED["agents"].keys() - {*BUILT_IN, *PAYERS}))
def test_agent_keeps_its_cid_and_runs_without_a_new_approval(upgraded, name):
    upgraded.server.ask(f"self/{name}", "hello")
    shown = upgraded.server.post("agents_show", agent=name)
    assert shown["wasm_cid"] == RECORDED["agents"][name]["wasm_cid"]


def test_runtime_toml_loses_its_retired_keys_and_keeps_its_comments(upgraded):
    text = (upgraded.server.home / "runtime.toml").read_text()
    assert keys_in(tomllib.loads(text)) & set(RETIRED_KEYS) == set()
    assert "# The owner wrote this one." in text


def test_each_idle_setting_gets_a_note(upgraded):
    log = upgraded.server.home.with_suffix(".log").read_text()
    assert [key for key in IDLE_KEYS if f"'{key}' has no effect" not in log] == []


def test_agents_keep_their_identities_and_permissions(upgraded):
    keys = ("did", "capabilities", "writable_journals", "folders", "writable", "databases")
    now = settings_home.agents_of(upgraded.server)
    assert now.keys() == RECORDED["agents"].keys()
    for name, then in RECORDED["agents"].items():
        assert picked(now[name], keys) == picked(then, keys), name


@pytest.mark.parametrize("route", ["secrets_list", "trust_list"])
def test_secrets_and_trust_are_unchanged(upgraded, route):
    for now, then in zip(upgraded.found[route], RECORDED[route], strict=True):
        assert picked(now, then) == then


def test_budgets_and_what_was_spent_are_unchanged(upgraded):
    keys = ("node_daily", "node_spent", "agents", "ledger")
    assert picked(upgraded.found["spend_show"], keys) == picked(RECORDED["spend_show"], keys)


def test_deployed_agent_keeps_its_limits(upgraded):
    keys = ("version", "memory_bytes_max", "fuel_max", "wall_clock_s_max")
    shown = upgraded.server.post("agents_show", agent="guest")
    assert picked(shown, keys) == picked(RECORDED["agents"]["guest"], keys)


def test_deploy_rule_keeps_its_ceiling(upgraded, tmp_path):
    office = upgraded.office
    package = tmp_path / "large.akshi"
    office.command("agents", "pack", "guest", "--version=2", "--memory=128", "--out", package)
    office.command("agents", "deploy", package, "--to=server")
    wait_for(
        lambda: "memory_mb=128 is beyond the ceiling" in office.command("deploy", "status", "guest")
    )
    assert upgraded.server.post("agents_show", agent="guest")["version"] == "1"


def test_docstring_that_was_private_stays_private(upgraded):
    (directory,) = upgraded.server.post("directory_agents", node="self")
    is_shown = {
        agent["address"]: agent["description"] == settings_home.PRIVATE_DOCSTRING
        for agent in directory["agents"]
    }
    assert [is_shown[f"self/{name}"] for name in ("first", "mixed", "second")] == [0, 0, 1]


def test_handwritten_assistant_gains_no_tool(upgraded):
    reminder = call("set_reminder", text="Row.", when="in 9h")
    upgraded.server.ask("self/handwritten", reminder)
    assert [row["agent"] for row in upgraded.server.post("schedule_list")] == ["monitor"]
    upgraded.server.ask("self/assistant", reminder)
    assert len(upgraded.server.post("schedule_list")) == 2, "the added assistant has that tool"


def test_consumer_handles_only_the_new_entry(upgraded):
    append(upgraded.server, "readings", "4")
    wait_for(lambda: "4" in upgraded.server.ask("self/monitor", "Which?"))
    assert upgraded.server.ask("self/monitor", "Which?") == "1 2 3 4"


def test_counter_keeps_the_additions_of_both_nodes(upgraded):
    assert quantity(upgraded.server) == quantity(upgraded.office) == 7
    upgraded.office.command("records", "update", "stock", "tea", "--add", "qty=1")
    wait_for(lambda: quantity(upgraded.server) == 8)


def test_share_stays_read_only(upgraded):
    append(upgraded.server, "prices", "coffee 4")
    wait_for(lambda: upgraded.office.texts("prices") == ["tea 3", "coffee 4"])
    assert upgraded.office.run("journal", "append", "prices", "tea 0").returncode != 0


def finish(upgraded, name):
    """Let a payer's task end. Return it, what the baker and the grocer got, and its new prompts."""
    server = upgraded.server
    task_id = RECORDED["unfinished"][name]

    def final_task():
        for request in server.post("approvals_list", state="pending"):
            if request["task_id"] == task_id:
                assert request["payee"] == f"grocer-{name}"
                answer = {"ids": [request["id"]], "hashes": [request["hash"]]}
                # The restarted node may have replaced this request in the meantime.
                server.api.post("/v1/approvals_answer", json=answer | {"decision": "approve"})
        task = server.post("task_get", task_id=task_id)
        return task["final"] and task

    task = wait_for(final_task)
    ledger = {row["account"]: row["micros"] for row in server.post("spend_show")["ledger"]}
    prompts = [prompt for prompt in upgraded.model.prompts if f"baker-{name}" in str(prompt)]
    return task, [ledger.get(f"{shop}-{name}") for shop in ("baker", "grocer")], len(prompts)


@pytest.mark.parametrize("name", ["payer1", "edition1"])
def test_unfinished_assistant_task_resumes_in_tier_1(upgraded, name):
    task, paid, prompts = finish(upgraded, name)
    assert (task["text"], paid, prompts) == (settings_home.PAID, [100_000, 100_000], 1)


@pytest.mark.parametrize(("name", "why"), [("payer2", "its new SDK"), ("edition2", "edition")])
def test_unfinished_assistant_task_fails_visibly_in_tier_2_and_repeats_nothing(upgraded, name, why):
    """A task in tier 1 keeps the SDK that it started with, but one in tier 2 gets today's."""
    task, paid, prompts = finish(upgraded, name)
    assert (task["state"], paid, prompts) == ("TASK_STATE_FAILED", [100_000, None], 0)
    assert why in task["why"]


@pytest.mark.parametrize("name", ["payer1", "payer2"])
def test_assistant_in_an_own_agent_takes_new_tasks_without_a_new_approval(upgraded, name):
    finish(upgraded, name)
    assert upgraded.server.ask(f"self/{name}", "say Hello.") == "Hello."
    shown = upgraded.server.post("agents_show", agent=name)
    assert shown["wasm_cid"] == RECORDED["agents"][name]["wasm_cid"]


def test_stores_pass_their_checks(upgraded):
    for node in (upgraded.server, upgraded.office):
        assert node.post("fsck")["ok"]
        assert node.post("journal_verify")["ok"]
