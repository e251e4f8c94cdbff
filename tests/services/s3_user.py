"""A node with the agent of `s3_agent.py`, and the commands that its owner types."""

import json
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.promises import world
from tests.seaweed import KEY, REGION


def runners_of(node: world.Node) -> list[int]:
    """Return the IDs of the processes that run the node's Python agents."""

    def below(pid: int) -> list[int]:
        return [each for child in world.children(pid) for each in (child, *below(child))]

    return [
        pid for pid in below(node.pid) if "\0-P\0-c\0" in Path(f"/proc/{pid}/cmdline").read_text()
    ]


@dataclass
class S3User:
    node: world.Node
    project: Path

    @classmethod
    def create(
        cls, node: world.Node, folder: Path, requirements: str, source: str = "s3_agent.py"
    ) -> S3User:
        project = folder / "quoter"
        project.mkdir()
        shutil.copy(Path(__file__).with_name(source), project / "agent.py")
        (project / "requirements.txt").write_text(requirements)
        node.must("agents", "add", str(project), "--tier", "2", "--no-labels", "--no-trial")
        return cls(node, project)

    def allow(self, path: str, url: str, *options: str, key=KEY) -> world.Typed:
        typed = f"{key.id}\n{key.secret}\n".encode()
        options = ("--url", url, "--region", REGION, *options)
        return self.node.type("agents", "allow", "quoter", path, *options, stdin=typed)

    def run(self, *call: object) -> dict:
        """Run a function of the agent, and return its `result` or its S3 `error`."""
        task = self.node.ask("self/quoter", json.dumps(call))
        assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        return json.loads(self.node.process.client.text_of(task))
