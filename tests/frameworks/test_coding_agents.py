"""Each recipe does the first turn of the how-to; opencode does all of it among the stories."""

import pytest

from akshi_mesh.features.agents import recipes
from tests.coding_job import RECALL, job

pytestmark = pytest.mark.slow("recipes")


@pytest.mark.parametrize("recipe", recipes.names())
def test_a_recipe_repairs_installs_tests_and_commits_for_a_second_node(recipe):
    with job(recipe) as work:
        work.first_turn()
        work.server.type("akshi-node restart")
        again = f"akshi-node task send server/coder '{RECALL}' --conversation fix --timeout 5m"
        assert "I remember 6 steps." in work.laptop.type(again)
        work.remove_agent()
