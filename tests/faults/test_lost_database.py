"""A home distinguishes a lost database from one that never existed."""

from contextlib import suppress
from functools import partial

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.errors import OperatorError
from akshi_mesh.feature import each
from akshi_mesh.features.spend import operations as spend
from akshi_mesh.program.hook_providers import home_hooks
from identity.errors import AkshiError
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize("is_emptied", [False, True])
def test_lost_database_is_reported_and_halts_spending_until_resume(is_emptied):
    with world.directory() as parent:
        node = world.node(parent, "bob")
        node.must("spend", "kill")
        database = node.home / "node.db"
        database.write_bytes(b"") if is_emptied else database.unlink()
        node.must("spend", "days")  # may create a new database
        for command in ("fsck", "doctor", "audit verify"):
            told = node.type(*command.split())
            assert told.code
            assert "node.db was missing or empty" in told.out + told.err
        with world.running(node):
            assert "node.db was missing or empty" in str(node.type("status"))
            assert node.process.client.call(spend.show).halted
            assert node.type("fsck").code
            node.must("spend", "resume")
            assert not node.process.client.call(spend.show).halted
        assert node.must("spend", "show").out.startswith("not halted")
        node.must("fsck")


def test_disk_reserve_reveals_lost_database_in_old_home():
    with world.directory() as parent:
        node = world.node(parent, "bob")
        assert node.must("spend", "show").out.startswith("not halted")
        (node.home / "reserve").touch()
        assert node.must("spend", "show").out.startswith("halted: node.db was missing")


# These call a model or a registrar, or need more complex arguments.
NOT_ASKED = ("inference_", "mcp_try_url", "fleet_init", "fleet_join", "agents_add_")
WORDS = {str: "x", bytes: b"x", int: 1}


def test_offline_operations_work_on_database_without_tables():
    """A command on a node that has never run creates only the tables that it needs."""
    with world.directory() as parent:
        node = world.node(parent, "bob")
        home = node.process.home
        config = partial(load_config, home.config_path, home=home.path)

        def reset_database():
            for path in home.path.glob("node.*"):
                path.unlink()
            Database.open(str(home.database_path), schemas=()).close()

        offline = [
            operation
            for module in each("operations")
            for operation in module.operations
            if operation.offline
        ]
        for operation in (
            operation for operation in offline if not operation.name.startswith(NOT_ASKED)
        ):
            needed = (
                parameter
                for parameter in operation.parameters.values()
                if parameter.default is parameter.empty
            )
            kinds = {
                parameter.name: getattr(parameter.annotation, "__origin__", parameter.annotation)
                for parameter in needed
            }
            reset_database()
            with suppress(OperatorError, AkshiError):  # a missing table is an error of apsw
                arguments = {name: WORDS.get(kind, []) for name, kind in kinds.items()}
                call_offline(home_hooks(), home, config, operation, arguments)
        for command in ("fsck", "fsck --repair", "config check", "models list", "journal verify"):
            reset_database()
            node.must(*command.split())
        for command in ("audit verify", "audit checkpoint", "status", "approvals list", "stop"):
            reset_database()
            assert "bug" not in node.type(*command.split()).err
