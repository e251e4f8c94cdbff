"""Each recipe does the job of the how-to; opencode does it among the stories, too."""

import pytest

from akshi_mesh.features.agents import recipes
from tests.coding_job import do_the_job

pytestmark = pytest.mark.slow("recipes")


@pytest.mark.parametrize("recipe", recipes.names())
async def test_a_recipe_repairs_installs_tests_and_commits_for_a_second_node(recipe):
    await do_the_job(recipe)
