"""Nodes that run from an environment of their own, which a test can upgrade."""

import sysconfig
import venv
from pathlib import Path

from tests.releases.nodes import ROOT, installed
from tests.releases.record import new_node


class Installation:
    """A virtual environment whose files an upgrade replaces while a node is running."""

    def __init__(self, folder, release):
        venv.create(folder, symlinks=True)
        self.python = folder / "bin/python"
        self._links = folder / "source", folder / "libraries"
        (packages,) = folder.glob("lib/*/site-packages")
        (packages / "akshi.pth").write_text("".join(f"{link}\n" for link in self._links))
        self._install(installed(release), *installed(release).glob(".venv/lib/*/site-packages"))

    def upgrade(self):
        self._install(ROOT, Path(sysconfig.get_path("purelib")))

    def _install(self, *folders):
        for link, folder in zip(self._links, folders, strict=True):
            link.unlink(missing_ok=True)
            link.symlink_to(folder)


def installed_node(folder, release):
    """Return a node of `release`, and the installation that it runs from."""
    installation = Installation(folder.with_name(f"{folder.name}-venv"), release)
    node = new_node(folder, release)
    node.python = installation.python
    return node, installation
