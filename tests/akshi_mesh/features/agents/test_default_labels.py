"""Which agents get labels without being asked, and that a refusal is remembered."""

from contextlib import closing
from pathlib import Path

import pytest
import trio

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.context.stopped_node import StoppedNode, open_database
from akshi_mesh.features.agents import operations
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.process.config_change import changing
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.akshi_mesh.features.deploy.packing import package
from tests.akshi_mesh.features.deploy.receiving_node import Bob
from tests.akshi_mesh.features.mcp.world import SERVER
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

ALLOW_MODEL = ("agents", "allow", "clerk", "inference")
STOCK = """tier = 2
[[agents.postgres]]
name = "stock"
url = "postgresql://clerk@127.0.0.1:9/stock"
"""
USE_STOCK = "use postgres:stock"


@pytest.fixture
def bob(tmp_path):
    return Bob(tmp_path)


def add(bob, *options):
    (source := bob.folder / "clerk.py").write_text("def answer(task): ...\n")
    bob.node.must("agents", "add", str(source), "--no-trial", *options)


def spec(bob):
    return ConfigEdit(bob.node.process.config).check().agent("clerk")


def has_labels(bob):
    return spec(bob).labels is not None


def store_data(bob):
    (folder := bob.node.process.home.databases_path).mkdir(exist_ok=True)
    (folder / "clerk.db").touch()


def forget_choice(bob):
    """Make the agent like one that was configured without a word about labels."""
    with changing(bob.node.process.config) as edit:
        edit.remove((*edit.agent("clerk"), "labels"))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), False),
        (("--cap", "journal"), False),
        (("--labels",), True),
        (("--cap", "inference"), True),
        (("--cap", "inference", "--no-labels"), False),
    ],
)
def test_file_gets_labels_with_inference(bob, options, expected):
    add(bob, *options)
    assert has_labels(bob) == expected


@pytest.mark.parametrize(("options", "expected"), [((), True), (("--no-labels",), False)])
def test_package_of_another_signer_gets_labels(bob, options, expected):
    bob.node.must("agents", "add", package(bob.folder, "clerk", "1"), "--no-trial", *options)
    assert has_labels(bob) == expected


@pytest.mark.parametrize(("options", "expected"), [((), False), (("--cap", "inference"), True)])
def test_own_package_gets_labels_only_with_inference(bob, options, expected):
    add(bob)
    file = str(bob.folder / "own.akshi")
    bob.node.must("agents", "pack", "clerk", "--out", file)
    bob.node.must("agents", "remove", "clerk", "--purge", "--yes")
    bob.node.must("agents", "add", file, "--no-trial", *options)
    assert has_labels(bob) == expected


def test_granting_inference_turns_labels_on(bob):
    add(bob)
    bob.node.must("agents", "allow", "clerk", "journal")
    assert not has_labels(bob)
    assert "labels are on" in bob.node.must(*ALLOW_MODEL).err
    assert has_labels(bob)


@pytest.mark.parametrize("is_later", [False, True])
def test_refusal_of_labels_is_remembered(bob, is_later):
    add(bob, "--labels" if is_later else "--no-labels")
    if is_later:
        bob.node.must("agents", "labels", "clerk", "--off")
    store_data(bob)
    bob.node.must(*ALLOW_MODEL)
    assert not has_labels(bob)


def test_revoking_inference_leaves_labels_on(bob):
    add(bob, "--cap", "inference")
    bob.node.must("agents", "deny", "clerk", "inference")
    assert has_labels(bob)


def write_by_hand(bob, settings):
    (source := bob.folder / "clerk.py").write_text("def answer(task): ...\n")
    config = bob.node.process.config
    table = f'[[agents]]\nname = "clerk"\nsource = "{source}"\ncapabilities.inference = true\n'
    config.write_text(f"{config.read_text()}\n{table}{settings}")


@pytest.mark.parametrize(
    ("command", "rules"),
    [
        (("agents", "labels", "clerk", "--on"), (USE_STOCK,)),
        (("agents", "labels", "clerk", "--trust", "peer:ann"), (USE_STOCK,)),
        (("agents", "labels", "clerk", "--allow", "append"), (USE_STOCK, "append")),
        (("agents", "labels", "clerk", "--remove", USE_STOCK), ()),
        (("approvals", "remove-rule", "clerk", USE_STOCK), ()),
    ],
)
def test_edits_of_default_labels_start_from_the_rule_for_a_database(bob, command, rules):
    write_by_hand(bob, STOCK)
    assert spec(bob).labels.allow == (USE_STOCK,)
    bob.node.must(*command)
    assert spec(bob).labels.allow == rules


def test_deployed_agent_waits_five_minutes_for_an_approval(bob):
    bob.deploy("inference", "journal")
    assert {rule.timeout_s for rule in spec(bob).approval.values()} == {300}


def test_deployed_agent_gets_labels_with_a_folder_that_is_written_by_hand(bob):
    bob.deploy("inference")
    with changing(bob.node.process.config) as edit:
        edit.set((*edit.agent("clerk"), "capabilities", "filesystem"), True)
        edit.set((*edit.agent("clerk"), "filesystem", "allowed"), ["/srv/notes"])
    with world.running(bob.node):
        assert runs_with_labels(bob)


@pytest.mark.parametrize(("option", "expected"), [("--labels", True), ("--no-labels", False)])
def test_inference_for_an_agent_with_data_needs_a_choice(bob, option, expected):
    add(bob)
    store_data(bob)
    refused = bob.node.type(*ALLOW_MODEL)
    assert (refused.code, spec(bob).capabilities) == (2, set())
    assert option in refused.err
    bob.node.must(*ALLOW_MODEL, option)
    assert (spec(bob).capabilities, has_labels(bob)) == ({"inference"}, expected)


@pytest.mark.parametrize(("answer", "expected"), [("", True), ("n", False)])
def test_terminal_asks_for_the_choice(bob, answer, expected):
    add(bob)
    store_data(bob)
    with terminal(answer):
        assert main([*ALLOW_MODEL, "--home", str(bob.node.home)]) == 0
    assert (spec(bob).capabilities, has_labels(bob)) == ({"inference"}, expected)


def test_update_that_grants_inference_follows_the_same_rule(bob):
    bob.node.must("agents", "add", package(bob.folder, "clerk", "1"), "--no-trial")
    forget_choice(bob)
    store_data(bob)
    update = ("agents", "update", package(bob.folder, "clerk", "2"), "--no-trial")
    assert bob.node.type(*update, "--cap", "inference").code == 2
    assert spec(bob).version == "1"
    bob.node.must(*update, "--cap", "inference", "--labels")
    assert has_labels(bob)


def test_no_labels_is_refused_with_a_writable_folder(bob, tmp_path_factory):
    add(bob)
    folder = f"filesystem:{tmp_path_factory.mktemp('notes')}"
    assert bob.node.type("agents", "allow", "clerk", folder, "--write", "--no-labels").code == 2
    assert not spec(bob).capabilities


@pytest.mark.parametrize(
    "source", ["filesystem:/srv/notes", "journal:orders", "http_fetch:private http://127.0.0.1:9"]
)
def test_deployed_agent_with_inference_gets_labels_with_its_first_private_source(bob, source):
    bob.deploy("inference", "journal", "http_fetch:example.org")
    store_data(bob)
    assert not has_labels(bob)
    bob.node.must("agents", "allow", "clerk", source)
    assert has_labels(bob)


def test_deployed_agent_with_inference_gets_labels_with_its_first_mcp_server(bob, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(bob.folder / "data"))
    bob.deploy("inference")
    server = ("--read", str(SERVER), "--yes", "--", "/usr/bin/python3", str(SERVER))
    bob.node.must("mcp", "add", "tools", "--agent", "clerk", *server)
    assert has_labels(bob)


def test_deployed_agent_without_inference_gets_labels_when_a_version_adds_it(bob):
    bob.deploy()
    bob.node.must("agents", "allow", "clerk", "filesystem:/srv/notes")
    assert not has_labels(bob)
    store_data(bob)
    bob.deploy("inference")
    assert has_labels(bob)


def test_deployed_agent_that_gets_a_secret_has_labels(bob):
    secret = ("secrets", "set", "key", "--endpoint", "example.org")
    assert bob.node.type(*secret, stdin=b"not-a-real-key-1234").code == 0
    bob.deploy("inference", "http_fetch:example.org")
    assert has_labels(bob)


def test_deployment_never_turns_labels_off(bob):
    wants = ("inference", "a2a:self/reader")
    bob.deploy(*wants)
    assert has_labels(bob)
    bob.deploy()
    assert has_labels(bob)


def test_required_labels_override_a_refusal(bob):
    bob.deploy()
    bob.node.must("agents", "labels", "clerk", "--off")
    upload = bob.call(operations.upload, Path(package(bob.folder, "clerk", "2")).read_bytes())
    bob.call(operations.update, upload, deployer="ann", trial=False, labels=True)
    assert has_labels(bob)


def set_secret(bob, *options):
    done = bob.node.type("secrets", "set", "key", *options, stdin=b"not-a-real-key-1234")
    assert done.code == 0
    return done.err


def test_secret_of_a_deployed_agent_alone_counts_as_a_private_source(bob):
    set_secret(bob, "--endpoint", "example.org", "--agent", "clerk")
    bob.deploy("inference", "http_fetch:example.org")
    assert has_labels(bob)


def test_deployed_agent_gets_labels_with_a_secret_that_is_set_later(bob):
    bob.deploy("inference", "http_fetch:example.org")
    set_secret(bob, "--endpoint", "example.com")
    set_secret(bob, "--endpoint", "example.org", "--agent", "other")
    assert not has_labels(bob)
    assert "labels are now on for clerk" in set_secret(bob, "--endpoint", "example.org")
    assert has_labels(bob)


def test_later_secret_respects_a_refusal_of_labels(bob):
    bob.deploy("inference", "http_fetch:example.org")
    bob.node.must("agents", "labels", "clerk", "--off")
    set_secret(bob, "--endpoint", "example.org")
    assert not has_labels(bob)


def test_later_secret_turns_labels_on_while_the_node_runs(bob):
    bob.deploy("inference", "http_fetch:example.org")
    with world.running(bob.node):
        set_secret(bob, "--endpoint", "example.org")
        assert has_labels(bob)


def declare_secret(bob, endpoint, agent="clerk"):
    config = bob.node.process.config
    table = f'[[secrets]]\nname = "key"\nendpoint = "{endpoint}"\nagent = "{agent}"\n'
    config.write_text(f'{config.read_text()}\n{table}secret_env_var = "PATH"\n')


def runs_with_labels(bob):
    return bob.node.process.client.call(operations.labels, "clerk").is_on


def test_secret_in_runtime_toml_turns_labels_on_at_the_next_start(bob):
    bob.deploy("inference", "http_fetch:example.org")
    declare_secret(bob, "example.org")
    with world.running(bob.node):
        assert runs_with_labels(bob)
    assert has_labels(bob)


def test_secret_in_runtime_toml_turns_labels_on_with_a_reload(bob):
    bob.deploy("inference", "http_fetch:example.org")
    declare_secret(bob, "example.com")
    with world.running(bob.node):
        assert not runs_with_labels(bob)
        declare_secret(bob, "example.org")
        assert "labels" in bob.node.must("reload").out
        assert runs_with_labels(bob)


def test_secret_in_runtime_toml_respects_the_owners_choice(bob):
    bob.deploy("inference", "http_fetch:example.org")
    bob.node.must("agents", "labels", "clerk", "--off")
    declare_secret(bob, "example.org")
    with world.running(bob.node):
        assert not runs_with_labels(bob)


def test_change_that_sets_a_secret_can_turn_labels_on(bob):
    """Granting a bucket does that, and then one edit runs inside another."""
    bob.deploy("inference", "http_fetch:example.org")
    home = bob.node.process.home

    def change(node):
        node.call(secrets.set_, "key", "not-a-real-key-1234", endpoints=["example.org"])

    with closing(open_database(home, writes=True)) as database:
        node = StoppedNode(home_hooks(), home, ConfigEdit(home.config_path).check, database)
        trio.run(node.service("agents").local.run, change)
    assert has_labels(bob)
