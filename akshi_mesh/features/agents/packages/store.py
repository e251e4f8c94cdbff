"""Store an agent's unpacked packages: the current version and the previous one.

packages/AGENT/
  DIGEST/        the package's files
  DIGEST.head    its signed manifest
"""

import os
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from akshi_mesh.features.agents.packages.format import AgentPackage, Manifest, read_head
from akshi_mesh.process.folders import replacing_folder
from akshi_mesh.process.home import Home
from identity.errors import Malformed
from identity.files import replace_file
from sandbox.rules.names import NAME_PATTERN

DIGEST_DIGITS: Final = 32  # 128 bits, which keeps paths readable


class PackageStore:
    """The directory of one agent's unpacked packages. Every method may raise OSError."""

    def __init__(self, home: Home, name: str) -> None:
        assert NAME_PATTERN.fullmatch(name), "a name is a single path component"
        self.path = home.packages_path / name

    def source_of(self, package: AgentPackage) -> Path:
        """Return the path of the agent's code once `package` is unpacked."""
        return self.path / package.digest[:DIGEST_DIGITS] / package.manifest.main

    def unpack(self, package: AgentPackage) -> Path:
        """Unpack a package atomically, and return the path of the agent's code."""
        folder = self.path / package.digest[:DIGEST_DIGITS]
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Leave an intact copy alone, because it may be running.
        if not _has_files(folder, package.files):
            with replacing_folder(folder, prefix=".new") as new:
                _write_files(new, package.files)
        replace_file(folder.with_suffix(".head"), package.head)  # also fsyncs the parent directory
        return self.source_of(package)

    def manifest(self, source: str) -> Manifest | None:
        """Return the manifest of the package that `source` belongs to, if there is one."""
        try:
            return read_head((self.path / f"{self._digest(source)}.head").read_bytes())[0]
        except FileNotFoundError, Malformed:
            return None

    def prune(self, sources: Iterable[str]) -> None:
        """Delete partly unpacked packages, and all packages except those containing `sources`.

        `sources` are the paths of the agent code that is still needed.
        """
        kept = set(map(self._digest, sources))
        for work in self.path.glob(".new*"):
            shutil.rmtree(work, ignore_errors=True)
        for head in self.path.glob("*.head"):
            if head.stem not in kept:
                shutil.rmtree(head.with_suffix(""), ignore_errors=True)
                head.unlink()
        if self.path.is_dir() and not any(self.path.iterdir()):
            self.path.rmdir()

    def _digest(self, source: str) -> str:
        path = Path(os.path.realpath(source))
        ours = self.path.resolve()
        return path.relative_to(ours).parts[0] if ours in path.parents else ""


def _has_files(folder: Path, files: Mapping[str, bytes]) -> bool:
    """Return whether `folder` contains exactly these files, with the same contents."""
    found = [path for path in folder.rglob("*") if path.is_symlink() or not path.is_dir()]
    return len(found) == len(files) and all(
        path.is_file()
        and not path.is_symlink()
        and path.read_bytes() == files.get(str(path.relative_to(folder)))
        for path in found
    )


def _write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write and fsync the files, which must be durable before runtime.toml refers to them."""
    for path, data in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        with (folder / path).open("xb") as file:
            file.write(data)
    for written in (*folder.rglob("*"), folder):
        descriptor = os.open(written, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)  # on macOS, the next `replace_file` flushes the drive's cache
        finally:
            os.close(descriptor)
