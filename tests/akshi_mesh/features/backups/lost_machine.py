"""A node with folders to back up, and to restore elsewhere."""

import json
from pathlib import Path

from akshi_mesh.commands.backups import installing
from akshi_mesh.commands.backups.installing import RestoreOptions
from akshi_mesh.config.load import load_config
from akshi_mesh.features.backups import packing, pieces
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from identity.files import create_node_key

AGENT = """
[[agents]]
name = "clerk{number}"
source = "clerk.py"
[agents.capabilities]
filesystem = true
[agents.filesystem]
allowed = ["{path}"]
writable = ["{path}"]
[agents.labels]
"""


class LostMachine:
    """A node whose agents write in `user/notes`."""

    def __init__(self, root):
        self.root = root
        self.user = root / "user"
        self.notes = self.user / "notes"
        self.fallback = self.user / "akshi-restored/laptop"
        self.old = Home(root / "old")
        self.new = Home(root / "new")
        self.shown = []
        self.old.create()
        create_node_key(self.old.path)
        write(self.old.path / "clerk.py", "def answer(task): ...")
        write(self.notes / "lists/todo.md", "milk")
        self.grant(self.notes)

    def grant(self, *paths):
        agents = (AGENT.format(number=number, path=path) for number, path in enumerate(paths))
        self.old.config_path.write_text("".join(agents))

    @property
    def config(self):
        return load_config(None, home=self.old.path)

    def back_up(self, **options):
        with packing.take_snapshot(home_hooks(), self.old, self.config, **options) as snapshot:
            self.pieces = [piece for entry in snapshot.entries for piece in pieces.pieces_of(entry)]
        return snapshot

    def restore(self, *, paths=(), files=(), **options):
        """Restore in place. A hostile backup has other folder `paths`, and more `files`."""
        options = {"in_place": True, "device": "laptop", "confirm": self.shown.extend} | options
        with installing.staging(self.new) as staged:
            pieces.unpack(self.pieces, staged.path, "backup")
            described = json.loads((staged.path / "backup.json").read_text())
            for folder, path in zip(described["folders"], paths, strict=False):
                folder["path"] = str(path)
            for name in files:
                write(staged.path / name.format(described["folders"][0]["stored"]), "hostile")
            (staged.path / "backup.json").write_text(json.dumps(described))
            return installing.install(home_hooks(), self.new, staged, RestoreOptions(**options))

    def granted(self):
        agents = load_config(None, home=self.new.path).agents
        return [Path(path) for agent in agents for path in agent.filesystem_writable]

    def files(self):
        """Return every file outside the two homes."""
        found = (path for path in self.root.rglob("*") if path.is_file())
        return {path for path in found if not {self.old.path, self.new.path} & {*path.parents}}


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
