"""From two empty homes to an applied patch: `agents add opencode`, and the rest of its how-to."""

import pytest

from tests.coding_job import NODE_BIN, do_the_job

pytestmark = pytest.mark.slow(first=True)


@pytest.mark.skipif(not (NODE_BIN / "npm").exists(), reason="needs npm: make agents")
async def test_opencode_repairs_installs_tests_and_commits_for_a_second_node():
    await do_the_job("opencode")
