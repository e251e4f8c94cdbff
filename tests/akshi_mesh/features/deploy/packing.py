"""Packages for deployment tests, and a reader for the states that a command prints."""

import hashlib

from akshi_mesh.authoring.environments.lock import Lock, LockedLibrary
from akshi_mesh.features.agents.packages.format import Manifest, listed, write_package
from identity.keys import SigningKey

AUTHOR = SigningKey(bytes(range(32)))
WORKS = "import helper\ndef answer(task):\n    return helper.WORD + ' VERSION'\n"
BROKEN = "import nothing_like_it\ndef answer(task): ...\n"


def package(folder, name, version, *wants, source=WORKS, daily="", padding=b"", **wishes):
    """Return the path of a package that bundles its library."""
    files = {"agent.py": source.replace("VERSION", version).encode()}
    files["site-packages/helper.py"] = b"WORD = 'version'"
    files |= {"padding.bin": padding} if padding else {}
    manifest = Manifest(
        AUTHOR.public_key, name, version, "", "", frozenset(wants), daily, listed(files), **wishes
    )
    path = folder / f"{name}-{version}.akshi"
    path.write_bytes(write_package(manifest, files, AUTHOR))
    return str(path)


def lock_of(*wheels):
    hashes = {wheel: (hashlib.sha256(wheel.read_bytes()).hexdigest(),) for wheel in wheels}
    return Lock(
        tuple(LockedLibrary(*file.name.split("-")[:2], "", hashes[file]) for file in wheels)
    )


def tier_2_package(folder, name, version, *wants, source=WORKS, wheels=(), files=None, **wishes):
    """Return the path of a package whose lock lists the files `wheels`."""
    files = {
        "agent.py": source.replace("VERSION", version).encode(),
        "agent.tier2.lock": str(lock_of(*wheels)).encode(),
        **(files or {}),
    }
    about = (AUTHOR.public_key, name, version, "", "", frozenset(wants), "", listed(files))
    path = folder / f"{name}-{version}.akshi"
    path.write_bytes(write_package(Manifest(*about, native_tier=2, **wishes), files, AUTHOR))
    return str(path)


def states(deployment):
    """Return each node's state and version from a deployment's JSON."""
    return {
        target["node"]: f"{target['state']} {target['version']}".strip()
        for target in deployment["targets"]
    }
