"""The limits that a packaged agent gets if its package does not request them."""

from pathlib import Path

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.packages.format import WantedLimits
from akshi_mesh.features.deploy.ceiling import DeployCeiling
from tests.akshi_mesh.features.deploy.packing import package
from tests.akshi_mesh.features.deploy.receiving_node import Bob
from tests.promises import world

DEFAULTS = (256, 50 * 10**9)
LOW = (64, 10**10)
LOW_CEILING = DeployCeiling(
    b"k", "", limits=frozenset({"memory_mb=64", "fuel=10000000000", "scratch_mb=64"})
)


@pytest.fixture
def install():
    """Return a function that installs a version, and returns the agent's memory and fuel."""
    with world.directory() as directory:
        bob = Bob(directory)
        home = bob.node.process.home

        def install(operation, version, terms, **wishes):
            data = Path(package(directory, "clerk", version, **wishes)).read_bytes()
            upload = bob.call(operations.upload, data)
            bob.call(operation, upload, settings=True, trial=False, **terms)
            (spec,) = load_config(home.config_path, home=home.path).agents
            return spec.memory_mb, spec.fuel

        yield install


def under(ceiling):
    return {"deployer": "ann", "default_limits": ceiling.lowered_limits(1)}


@pytest.mark.parametrize(
    ("terms", "limits"),
    [({}, DEFAULTS), (under(DeployCeiling(b"k", "")), DEFAULTS), (under(LOW_CEILING), LOW)],
)
def test_an_update_without_limits_restores_the_defaults(install, terms, limits):
    assert install(operations.add, "1", terms) == limits
    requested = WantedLimits(memory_mb=48, fuel=10**9)
    assert install(operations.update, "2", terms, limits=requested) == (48, 10**9)
    assert install(operations.update, "3", terms) == limits


def test_higher_ceiling_does_not_raise_limits_that_no_package_requests(install):
    assert install(operations.add, "1", under(LOW_CEILING)) == LOW
    higher = under(DeployCeiling(b"k", ""))
    assert install(operations.update, "2", higher, limits=WantedLimits(fuel=7)) == (64, 7)
    assert install(operations.update, "3", higher) == LOW


@pytest.mark.parametrize("deployer", ["", "ann"])
def test_only_a_deployed_agent_gets_utc(deployer):
    with world.directory() as directory:
        bob = Bob(directory)
        upload = bob.call(operations.upload, Path(package(directory, "clerk", "1")).read_bytes())
        bob.call(operations.add, upload, trial=False, deployer=deployer)
        home = bob.node.process.home
        (spec,) = load_config(home.config_path, home=home.path).agents
        assert spec.utc is bool(deployer)
