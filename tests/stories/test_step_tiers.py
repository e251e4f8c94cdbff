"""`akshi.step` gives the same results in both tiers, on the first run and after a wait."""

import pytest

from akshi_mesh.client import NotCompleted
from tests.promises.world import wait_until
from tests.sandbox.racing_programs import CASES, END, STEPS
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import out_of, running_tiers

pytestmark = [pytest.mark.slow, needs_jail]

SECRET = "Vb7-harbor-Xk42-willow-Qe9"


@pytest.fixture(scope="module")
def tiers(tmp_path_factory):
    with running_tiers(tmp_path_factory.mktemp("tiers")) as running:
        yield running


@pytest.fixture(params=[1, 2])
def tier(tiers, request):
    return tiers[request.param]


def approved(tier, code, agent="plain"):
    """Send `code`, and approve its decision once it is parked, so that it runs twice."""
    task = tier.send(code, agent)

    def is_parked():
        agents = tier.node.must("agents", "list", "--json").objects
        return task.info()["final"] or any(info["tasks_parked"] for info in agents)

    wait_until(is_parked, "a parked task")
    assert not task.info()["final"], task.info()["why"]
    tier.decide("approve")
    return task


def test_step_runs_once_and_its_result_and_error_survive_a_wait(tier):
    code = """
    import datetime, uuid
    def post(name) -> dict[str, datetime.date]:
        key = str(uuid.uuid4())
        http.fetch(SITE + "/a/" + name, method="POST", body=key)
        return {key: datetime.date(2027, 1, 5)}
    def broken():
        return {}["key"]
    posted = [akshi.step(post, "onceTIER") for _ in range(2)]
    try:
        akshi.step(broken)
    except akshi.StepFailed as failed:
        error = str(failed)
    try:
        akshi.approval("go", data=[posted, error])
    finally:
        http.fetch(SITE + "/a/finallyTIER", method="POST")
    out = posted[0] != posted[1], posted[0].popitem()[1].year, error
    """
    assert out_of(approved(tier, code)) == [True, 2027, "broken raised KeyError: 'key'"]
    assert tier.site.paths.count(f"/a/once{tier.number}") == 2
    assert tier.site.paths.count(f"/a/finally{tier.number}") == 1


def test_staged_work_of_a_step_survives_a_wait(tier):
    code = """
    def work():
        journal.open("boardTIER").append("note", "from a step")
        akshi.task.attach(files.part(b"label", filename="label.txt"))
        return a2a.send("self/bareTIER", "out = 5")
    subtask = akshi.step(work)
    akshi.approval("go")
    out = a2a.wait([subtask], 60_000).data
    """
    task = approved(tier, code)
    assert out_of(task) == {"out": 5}
    assert "label.txt" in str(task.info()["result"])
    assert tier.node.must("journal", "read", tier.own("board")).out.count("from a step") == 1


def test_concurrent_steps_keep_their_own_results(tier):
    code = """
    async def echo(text):
        return (await http.fetch_async(SITE + "/a/echoTIER", method="POST", body=text)).text
    def upper(text):
        return akshi.step(str.upper, text)
    steps = [akshi.step_async(echo, "a"), akshi.step_async(upper, "b"), akshi.step_async(echo, "c")]
    out = await asyncio.gather(*steps)
    await akshi.approval_async("go")
    """
    assert out_of(approved(tier, code, "async")) == ["a", "B", "c"]
    assert tier.site.paths.count(f"/a/echo{tier.number}") == 2


def test_step_cannot_wait_for_a_person_or_use_the_database(tier):
    code = """
    async def asks():
        try:
            await akshi.approval_async("no")
        except akshi.Fault as refused:
            return [refused.code, fault(task.ask, "no"), fault(database.query, "SELECT 1")]
    out = await akshi.step_async(asks)
    """
    assert tier.run(code, "async") == ["invalid"] * 3


def test_result_may_fill_but_not_exceed_its_limit(tier):
    code = """
    def quotes(size):
        return "\\u00e9" * (size // 2)
    out = [len(akshi.step(quotes, 500 << 10))]
    try:
        akshi.step(quotes, 512 << 10)
    except akshi.StepFailed as failed:
        out.append("512 KiB" in failed.text)
    """
    assert tier.run(code) == [250 << 10, True]


def test_secret_is_not_stored_as_an_outcome(tiers):
    tier = tiers[2]
    options = ("--endpoint", "a.example", "--agent", "plain2", "--key", "file")
    assert tier.node.type("secrets", "set", "KEY", *options, stdin=SECRET.encode()).code == 0
    code = f"""
    def leak():
        return {SECRET[::-1]!r}[::-1]
    akshi.step(leak)
    """
    with pytest.raises(NotCompleted, match="could not be stored") as failed:
        tier.run(code)
    assert SECRET not in str(failed.value.task)


def test_replay_takes_the_path_of_the_first_run(tiers):
    # Tier 1 keeps so costly a task in memory. `test_replay_order.py` kills its node instead.
    tier = tiers[2]
    cases = [code.replace("'a'", f"'a{at}'") for at, (code, _) in enumerate(CASES.values())]
    # The decision shows what the first run saw, so a replay that sees anything else fails.
    seen = out_of(approved(tier, STEPS + "\n".join(cases) + END))
    assert len(seen) == 13
    assert ["timed a3", "list price"] in seen


def test_step_that_timed_out_in_a_host_call_lets_its_task_park_and_never_returns(tier):
    code = """
    async def live_price():
        await http.fetch_async(SITE + "/a/priceTIER", method="POST")
        await akshi.sleep_async(3)
        return "live"
    try:
        out = await asyncio.wait_for(akshi.step_async(live_price), 0.5)
    except TimeoutError:
        out = "list"
    await akshi.approval_async("book at " + out)
    """
    assert out_of(approved(tier, code, "async")) == "list"
    assert tier.site.paths.count(f"/a/price{tier.number}") <= 1
