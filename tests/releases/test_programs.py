"""After an upgrade, a release's programs give the same results in its home."""

import json
import tarfile
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.releases import programs
from tests.releases.nodes import FIXTURES, TIMEOUT_S, Node, wait_for
from tests.releases.outside import serving

pytestmark = pytest.mark.slow("processes")

RESULTS = {
    path.parent.name: json.loads(path.read_text())
    for path in sorted(FIXTURES.glob("*/results.json"))
}

QUIET_S = 0.2  # replaces the 10 s after which a stream starts without content
SHORTEN_QUIET = f"""
from sandbox.pacing import keep_alive
from sandbox.runtimes.native.loopback import tools
keep_alive.QUIET_S = tools.QUIET_S = {QUIET_S}
"""


class QuickNode(Node):
    """A node of the work tree whose streams wait only `QUIET_S`."""

    def argv(self, *words):
        python, isolated, flag, main, *rest = super().argv(*words)
        if words[0] == "run":
            main = SHORTEN_QUIET + main
        return [python, isolated, flag, main, *rest]


@contextmanager
def running(release, work):
    """Yield the running node in the home of a release, with the results of its programs."""
    with tarfile.open(FIXTURES / release / "programs.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)  # 3.11.2 has none
        archive.extractall(work)
    node = QuickNode(work / "home")
    is_begun = RESULTS[release]["a late refusal of a model"] == 200  # that status ends the wait
    with serving(programs.timeout_s(release), TIMEOUT_S if is_begun else 5 * QUIET_S) as server:
        config = programs.config(release, server.url)
        (node.home / "runtime.toml").write_text(config)
        with node.running():
            assert (node.home / "runtime.toml").read_text() == config  # it may be read-only
            results = programs.results(node, release, server.url)
            yield SimpleNamespace(node=node, server=server, results=results)


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    with running(programs.OLD, tmp_path_factory.mktemp("programs")) as found:
        yield found


@pytest.mark.parametrize("program", RESULTS[programs.OLD])
def test_v0_1_program_gives_its_recorded_result(upgraded, program):
    """To fix a failure, restore the default. Never edit results.json."""
    assert upgraded.results[program] == RESULTS[programs.OLD][program]


@pytest.mark.parametrize("release", sorted(RESULTS.keys() - {programs.OLD}))
def test_later_release_programs_give_their_recorded_results(release, tmp_path):
    with running(release, tmp_path) as found:
        assert found.results == RESULTS[release]


def test_agents_show_hint_switches_agent_to_new_defaults(upgraded):
    node, url = upgraded.node, upgraded.server.url
    shown = node.run("agents", "show", "pools")
    assert "of release 0.1" in shown.stdout
    assert 'defaults = "0.3"' in shown.stderr
    file = node.home / "runtime.toml"
    file.write_text(file.read_text().replace('"pools"\n', '"pools"\ndefaults = "0.3"\n'))
    node.command("reload")
    upgraded.server.timeout_s = 5
    wait_for(lambda: "together" in node.ask("self/pools", f"threads {url}/meet/new"))
    names = ("pools", "tools", "fetcher")  # the release also had an agent with the last name
    assert [node.post("agents_show", agent=name)["defaults"] for name in names] == [
        "0.3",
        "0.1",
        "0.3",
    ]


def test_wasm_feature_advisory_applies_only_while_agent_uses_feature(upgraded):
    node = upgraded.node
    assert "agent externref uses the WebAssembly features gc" in node.run("doctor").stdout
    for name in ("externref", "struct", "try_table"):
        node.post("agents_remove", agent=name)
    # No advisory is about `call_ref`, and the other agents need no feature.
    assert "uses the WebAssembly features" not in node.run("advisories", "check").stdout
