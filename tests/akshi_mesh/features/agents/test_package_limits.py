"""Which packaged agents get the higher default limits of a new Python agent."""

from pathlib import Path

import pytest

from akshi_mesh.authoring.limits import NEW_MEMORY_MB
from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.packages.format import WantedLimits
from sandbox.agent_spec import PACKAGE_MEMORY_MB
from tests.akshi_mesh.features.deploy.packing import package
from tests.akshi_mesh.features.deploy.receiving_node import Bob
from tests.promises import world


@pytest.mark.parametrize(
    ("deployer", "memory_mb"), [("", NEW_MEMORY_MB), ("ann", PACKAGE_MEMORY_MB)]
)
def test_an_update_without_a_memory_limit_restores_the_default(deployer, memory_mb):
    with world.directory() as directory:
        bob = Bob(directory)
        home = bob.node.process.home

        def install(operation, version, **settings):
            data = Path(package(directory, "clerk", version, **settings)).read_bytes()
            upload = bob.call(operations.upload, data)
            bob.call(operation, upload, settings=True, trial=False, deployer=deployer)
            (spec,) = load_config(home.config_path, home=home.path).agents
            return spec.memory_mb

        assert install(operations.add, "1") == memory_mb
        assert install(operations.update, "2", limits=WantedLimits(memory_mb=48)) == 48
        assert install(operations.update, "3") == memory_mb
