"""Keep the unpacked packages of one agent: the version that runs, and the one before it.

packages/AGENT/
  DIGEST/        the files of a package
  DIGEST.head    its signed manifest
  previous.json  the version that the last update or rollback has replaced
  deployer.json  the node that has deployed the agent, and the path of that code
  denied.json    the rights that its owner has taken from it
"""

import json
import os
import shutil
import tempfile
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from akshi_mesh.features.agents.packages.format import AgentPackage, Manifest, read_head
from akshi_mesh.process.home import Home
from identity.errors import Malformed
from sandbox.rules.names import NAME_PATTERN

DIGEST_DIGITS: Final = 32  # 128 bits, in a path that people read
PREVIOUS: Final = "previous.json"
DEPLOYER: Final = "deployer.json"
DENIED: Final = "denied.json"


@dataclass(frozen=True, slots=True)
class AgentVersion:
    """The code of an agent at one time; `cid` is what its owner has approved."""

    path: str
    cid: str
    version: str
    description: str


class PackageStore:
    """The packages of the agent `name`. Every method may raise OSError."""

    def __init__(self, home: Home, name: str) -> None:
        assert NAME_PATTERN.fullmatch(name), "a name is one part of a path"
        self.path = home.packages_path / name
        self._home = home

    def source_of(self, package: AgentPackage) -> Path:
        """Return the file or folder that runs when `package` is unpacked."""
        return self.path / package.digest[:DIGEST_DIGITS] / package.manifest.main

    def unpack(self, package: AgentPackage) -> Path:
        """Write the files of a package, all or none, and return its `source_of`."""
        folder = self.path / package.digest[:DIGEST_DIGITS]
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.path, prefix=".new") as work:
            new = Path(work, "new")
            for path, data in package.files.items():
                (new / path).parent.mkdir(parents=True, exist_ok=True)
                with (new / path).open("xb") as file:
                    file.write(data)
            if folder.exists():  # somebody may have changed it
                folder.rename(Path(work, "old"))
            new.rename(folder)
        folder.with_suffix(".head").write_bytes(package.head)
        return self.source_of(package)

    def manifest(self, source: str) -> Manifest | None:
        """Return the manifest of the package that `source` belongs to, if there is one."""
        try:
            return read_head((self.path / f"{self._digest(source)}.head").read_bytes())[0]
        except (FileNotFoundError, Malformed):
            return None

    def previous(self) -> AgentVersion | None:
        try:
            found = AgentVersion(**json.loads((self.path / PREVIOUS).read_bytes()))
            return replace(found, path=self._home.package_source(found.path))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def set_previous(self, version: AgentVersion | None) -> None:
        if version is None:
            (self.path / PREVIOUS).unlink(missing_ok=True)
            return
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        new = self.path / f".{PREVIOUS}"
        new.write_text(
            json.dumps(asdict(version) | {"path": self._home.package_place(version.path)})
        )
        new.replace(self.path / PREVIOUS)

    def deployer(self) -> tuple[str, str]:
        """Return the DID that has deployed the last code and its path, or two empty texts."""
        try:
            did, source = json.loads((self.path / DEPLOYER).read_bytes())
        except (FileNotFoundError, ValueError, TypeError):
            return "", ""
        return did, self._home.package_source(source)

    def set_deployer(self, did: str, source: str) -> None:
        """Record who has put the code at `source` here; without `did`, the owner has."""
        if did:
            (self.path / DEPLOYER).write_text(json.dumps([did, self._home.package_place(source)]))
        else:
            (self.path / DEPLOYER).unlink(missing_ok=True)

    def denied(self) -> set[str]:
        """Return the rights that no deployment may give to an agent with this name."""
        try:
            return set(json.loads((self.path / DENIED).read_bytes()))
        except (FileNotFoundError, ValueError, TypeError):
            return set()

    def set_denied(self, rights: set[str]) -> None:
        if rights != self.denied():
            new = self.path / f".{DENIED}"
            new.write_text(json.dumps(sorted(rights)))
            new.replace(self.path / DENIED)

    def prune(self, sources: Iterable[str]) -> None:
        """Delete the packages that none of `sources` belongs to, except the previous version."""
        previous = self.previous()
        kept = {self._digest(one) for one in (*sources, *([previous.path] if previous else ()))}
        for head in self.path.glob("*.head"):
            if head.stem not in kept:
                shutil.rmtree(head.with_suffix(""), ignore_errors=True)
                head.unlink()
        if self.path.is_dir() and not any(self.path.iterdir()):
            self.path.rmdir()

    def _digest(self, source: str) -> str:
        place, ours = Path(os.path.realpath(source)), self.path.resolve()
        return place.relative_to(ours).parts[0] if ours in place.parents else ""
