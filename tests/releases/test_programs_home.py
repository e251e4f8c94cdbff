"""The migration writes the settings that the agents of releases 0.1 and 0.2 depend on."""

from contextlib import contextmanager

import httpx
import pytest

from tests.releases import programs_home
from tests.releases.nodes import FIXTURES, TIMEOUT_S, Node, oldest_and_newest, unpack_home, wait_for
from tests.releases.programs_home import COMPONENTS, NATIVE, OF_0_1, OF_0_2
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("processes"), needs_jail]

RECORDED = {path.parent.name for path in FIXTURES.glob(f"*/{programs_home.ARCHIVE}")}
LATER = oldest_and_newest(RECORDED - {OF_0_1, OF_0_2}, others=pytest.mark.job("night"))
NAMES = ["ann", "bob", "cy"]


@contextmanager
def upgraded(release, work):
    unpack_home(release, work, programs_home.ARCHIVE, below="home")
    node = Node(work / "home")
    with programs_home.serving() as node.url:
        (node.home / "runtime.toml").write_text(programs_home.config(release, node.url))
        with node.running():
            yield node


@pytest.fixture(scope="module")
def of_0_1(tmp_path_factory):
    with upgraded(OF_0_1, tmp_path_factory.mktemp("programs")) as node:
        yield node


@pytest.fixture(scope="module")
def of_0_2(tmp_path_factory):
    with upgraded(OF_0_2, tmp_path_factory.mktemp("programs")) as node:
        yield node


@pytest.fixture(params=["of_0_1", "of_0_2"])
def either(request):
    return request.getfixturevalue(request.param)


def three_at_once(node, agent):
    sent = [node.send(f"self/{agent}", f"{name} {node.url}/{agent}") for name in NAMES]
    return [node.answer(task_id) for task_id in sent]


def outcome_of_poller(node):
    task_id = node.send("self/poller", "")
    wait_for(lambda: node.post("task_get", task_id=task_id)["final"])
    task = node.post("task_get", task_id=task_id)
    return task["text"] or task["why"]


def assert_token_works(node):
    urls = wait_for(lambda: [url for client in node.post("client_list") for url in client["urls"]])
    answer = httpx.post(
        f"{urls[0].partition('/a2a/')[0]}/v1/chat/completions",
        headers={"authorization": f"Bearer {(node.home.parent / 'token').read_text()}"},
        json={"model": "plain", "messages": [{"role": "user", "content": "Done?"}]},
        timeout=TIMEOUT_S,
    )
    assert answer.json()["choices"][0]["message"]["content"] == "No."


@pytest.mark.parametrize("agent", NATIVE)
def test_answers_are_not_mixed_between_senders(of_0_1, agent):
    assert three_at_once(of_0_1, agent) == NAMES


def test_no_update_is_lost(of_0_1):
    assert sorted(three_at_once(of_0_1, "counter")) == ["1", "2", "3"]


def test_censored_answer_is_not_streamed_and_other_assistants_keep_their_model(of_0_1):
    assert "inference" in of_0_1.post("agents_caps", agent="censor")["denied"]
    for agent in ("forgetful", "tools"):
        assert "inference" in of_0_1.post("agents_caps", agent=agent)["capabilities"]


def test_docstring_stays_private(of_0_1):
    assert "Not for other eyes" in (of_0_1.home.parent / "counter.py").read_text()
    directory = str(of_0_1.post("directory_agents", node="self"))
    assert "self/counter" in directory
    assert "other eyes" not in directory


@pytest.mark.parametrize("agent", COMPONENTS)
def test_component_keeps_its_webassembly_feature(of_0_1, agent):
    assert of_0_1.ask(f"self/{agent}", "") == "ok"


def test_check_reports_the_advisory_of_a_kept_feature(of_0_1):
    assert "uses the WebAssembly features" in of_0_1.run("advisories", "check").stdout


def test_polling_loop_still_ends(either):
    assert "fuel" in outcome_of_poller(either)


def test_agent_stays_ready_without_its_model_and_a_folder(either):
    assert either.ask("self/modest", "") == "ok"
    assert either.post("agents_show", agent="modest")["lacks"] == []


def test_token_still_works(either):
    assert_token_works(either)


@pytest.mark.parametrize("release", LATER)
def test_later_home_keeps_its_approvals_and_its_token_and_gets_no_old_limit(release, tmp_path):
    with upgraded(release, tmp_path) as node:
        assert node.ask("self/global", f"ann {node.url}/global") == "ann"
        assert node.ask("self/counter", f"ann {node.url}/counter") == "1"
        assert outcome_of_poller(node) == "ok"
        assert_token_works(node)
