"""A node that receives deployments."""

from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import Mock

from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.service import ApprovedComponents
from akshi_mesh.features.deploy.review import ReviewContext, request_text, review
from akshi_mesh.program.hook_providers import home_hooks
from sync.storage.database import Database
from tests.akshi_mesh.features.deploy.packing import package
from tests.promises import world


class Bob:
    """A stopped node that applies deployments immediately."""

    def __init__(self, folder):
        self.folder, self.node = folder, world.node(folder, "bob")

    def call(self, operation, *arguments, **named):
        home = self.node.process.home
        config = partial(load_config, home.config_path, home=home.path)
        return call_offline(
            home_hooks(), home, config, operation, operation.bind(*arguments, **named)
        )

    def deploy(self, *wants, daily="", sender="ann"):
        """Deploy, store the approval text in `question`, and return the agent's permissions."""
        data = Path(package(self.folder, "clerk", "1", *wants, daily=daily)).read_bytes()
        seen = self.call(operations.preview, upload := self.call(operations.upload, data))
        found = review(seen, ReviewContext(sender=sender))
        self.question = request_text(seen, found, sender=sender)
        terms = {"allow": found.given, "budget": found.budget, "deployer": sender, "trial": False}
        if seen.source:
            self.call(operations.update, upload, deny=found.taken, **terms)
        else:
            self.call(operations.add, upload, inherit=True, **terms)
        self.start_agent()
        has = self.call(operations.preview, upload).has
        return {*has.rights, *filter(None, [has.daily])}

    def start_agent(self):
        """Record the location of the agent's code, as a node does when starting it."""
        home = self.node.process.home
        (spec,) = load_config(home.config_path, home=home.path).agents
        with closing(Database.open(str(home.database_path), schemas=())) as database:
            components = ApprovedComponents(database, Mock(), wall_ms=int)
            assert components.problem(spec, file_cid(spec)) is None

    def remove(self):
        self.call(operations.remove, "clerk", deployer="ann")
