"""From two empty homes to an applied patch, with the commands of the how-to and a real agent."""

import pytest

from tests.coding_job import NODE_BIN, do_the_job

pytestmark = pytest.mark.slow(first=True)


@pytest.mark.skipif(not (NODE_BIN / "npm").exists(), reason="needs npm: make agents")
async def test_opencode_repairs_installs_tests_and_commits_for_a_second_node():
    await do_the_job("opencode")
