"""What only the runner has. tests/stories/test_sdk_tiers.py has what both tiers share."""

# ruff: noqa: F811 - fixtures
import json

import pytest

from sandbox.ports import AttemptCompleted
from tests.sandbox.runtimes.native_world import Clerk, clerk, folder, needs_jail  # noqa: F401
from tests.sandbox.runtimes.runner_world import start_runner

pytestmark = [needs_jail, pytest.mark.slow]


def text_of(outcome):
    assert isinstance(outcome, AttemptCompleted), outcome
    return json.loads(outcome.parts_json)[0]["text"]


@pytest.mark.parametrize("kind", ["def", "async def"])
async def test_runner_imports_once_and_answers_in_the_main_thread(clerk, folder, kind):
    code = f"""
        import akshi, sqlite3
        local = sqlite3.connect(":memory:")
        local.execute("CREATE TABLE seen (text)")
        {kind} answer(task):
            count = local.execute("INSERT INTO seen VALUES (1)").lastrowid
            return task.text * len(akshi.task.random(count + 2))
    """
    await start_runner(clerk, folder, code)
    assert text_of(await clerk.run("a")) == "aaa"
    assert text_of(await clerk.run("b", 2)) == "bbbb"
