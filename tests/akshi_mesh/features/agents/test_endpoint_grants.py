"""Which HTTP rules get `private`, and which of several rules for one host can be revoked."""

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from tests.akshi_mesh.features.deploy.packing import package
from tests.akshi_mesh.features.deploy.receiving_node import Bob
from tests.promises.world import EXAMPLES

pytestmark = pytest.mark.slow("long")

LOOPBACK = ("GET http://localhost:81", "http://127.0.0.2:82", "http://[::1]:83")


@pytest.fixture
def bob(tmp_path):
    return Bob(tmp_path)


def rights(*rules):
    return [f"http_fetch:{rule}" for rule in rules]


def rules_of(bob):
    home = bob.node.process.home
    (spec,) = load_config(home.config_path, home=home.path).agents
    return set(map(str, spec.endpoints))


def test_typed_loopback_rule_gets_private_and_is_denied_in_the_same_words(bob):
    bob.deploy()
    said = bob.node.must("agents", "allow", "clerk", *rights(*LOOPBACK))
    assert "private GET http://localhost:81" in said.out
    assert rules_of(bob) == {f"private {rule}" for rule in LOOPBACK}
    bob.node.must("agents", "deny", "clerk", *rights(*LOOPBACK))
    assert rules_of(bob) == set()


@pytest.mark.job("processes")
@pytest.mark.parametrize("how", ["command", "package", "operation"])
def test_loopback_rule_of_a_new_agent_gets_private(bob, tmp_path, how):
    source = str(EXAMPLES / "reader.wasm")
    caps = [word for right in rights(*LOOPBACK) for word in ("--cap", right)]
    if how == "operation":
        bob.call(operations.add_file, source, allow=rights(*LOOPBACK), trial=False)
    else:
        path = package(tmp_path, "clerk", "1") if how == "package" else source
        said = bob.node.must("agents", "add", str(path), *caps, "--no-trial")
        assert "needs 'private'" not in said.err
    assert rules_of(bob) == {f"private {rule}" for rule in LOOPBACK}


def test_package_never_gains_private(bob, tmp_path):
    path = package(tmp_path, "clerk", "1", *rights(*LOOPBACK))
    upload = bob.call(operations.upload, tmp_path.joinpath(path).read_bytes())
    bob.call(operations.add, upload, allow=rights(*LOOPBACK), trial=False)
    assert rules_of(bob) == set(LOOPBACK)


def test_deployment_never_gains_private(bob):
    bob.deploy(*rights(LOOPBACK[0]))
    bob.deploy(*rights(*LOOPBACK))
    assert rules_of(bob) == set(LOOPBACK)


def test_existing_rule_never_gains_private(bob):
    bob.deploy(*rights("http://localhost:81", "http://localhost:82"))
    bob.node.must("agents", "allow", "clerk", *rights("GET http://localhost:81"), "journal")
    old = {"http://localhost:81", "http://localhost:82"}
    assert rules_of(bob) == {*old, "private GET http://localhost:81"}


def test_name_that_resolves_to_loopback_never_gains_private(bob):
    names = (
        "a.localhost",
        "*.localhost",
        "localhost.example",
        "ip6-localhost",
        "127.0.0.1.example",
    )
    others = ("10.0.0.7", "0.0.0.0")
    bob.deploy()
    bob.node.must("agents", "allow", "clerk", *rights(*names, *others))
    assert rules_of(bob) == {*names, *others}


@pytest.mark.parametrize(
    "pair",
    [
        ("GET a.example", "DELETE a.example"),
        ("a.example:8", "a.example:9"),
        ("http://a.example:8", "a.example:8"),
        ("public web", "POST a.example"),
    ],
)
def test_either_of_two_separate_rules_can_be_revoked(bob, pair):
    bob.deploy()
    bob.node.must("agents", "labels", "clerk", "--on")
    for revoked, kept in (pair, pair[::-1]):
        bob.node.must("agents", "allow", "clerk", *rights(*pair))
        assert "may still" not in bob.node.must("agents", "deny", "clerk", *rights(revoked)).err
        assert rules_of(bob) == {kept}


def test_deny_refuses_a_covered_rule_and_names_an_overlapping_one(bob):
    bob.deploy(*rights("GET,PUT a.example", "GET,POST a.example", "PUT a.example/x"))
    assert "broader" in bob.node.type("agents", "deny", "clerk", *rights("PUT a.example/x")).err
    taken = bob.call(operations.deny, "clerk", rights("PUT a.example/x"), exact=True)
    assert list(taken.overlapping) == rights("GET,PUT a.example")
    said = bob.node.must("agents", "deny", "clerk", *rights("GET,PUT a.example"))
    assert "may still use http_fetch:GET,POST a.example" in said.err
