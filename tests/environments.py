"""Libraries for tier 2 agents, without a network.

wheels = use_wheels(monkeypatch, tmp_path / "wheels")  # the only index; children inherit it
publish(wheels, "plain", code="two = 2")
pip_variables(real_wheels())  # the same for a node, with NumPy and pydantic
environment_with("numpy", "pydantic")  # installed once for all runs; do not modify it
"""

import os
from importlib.metadata import distribution
from pathlib import Path
from unittest import mock
from zipfile import ZipFile

from packaging.requirements import Requirement

from akshi_mesh.authoring.environments import install
from akshi_mesh.authoring.environments.lock import Lock
from akshi_mesh.authoring.environments.resolve import update_lock
from tests.akshi_mesh.features.agents.wheels import PURE, write_wheel
from tests.build_cache import cached


def pip_variables(*folders):
    """Return the environment variables that make `folders` the only source of libraries."""
    links = " ".join(map(str, folders))
    return {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": links, "PIP_CONFIG_FILE": os.devnull}


def use_wheels(monkeypatch, folder, *more):
    folder.mkdir(exist_ok=True)
    for name, value in pip_variables(folder, *more).items():
        monkeypatch.setenv(name, value)
    return folder


def publish(folder, name, version="1.0", *, code="", needs=(), tag=PURE, files=None, python=""):
    """Write a wheel with the module `name`, which contains `VERSION` and `code`."""
    metadata = "".join(f"Requires-Dist: {requirement}\n" for requirement in needs)
    if python:
        metadata += f"Requires-Python: {python}\n"
    module = {f"{name}.py": f"VERSION = {version!r}\n{code}\n"}
    write_wheel(folder, name, tag, module | (files or {}), metadata, version)
    return folder / f"{name}-{version}-{tag}.whl"


def agent_needing(folder, *requirements):
    """Write an agent and its requirements.txt, and return the agent's file."""
    folder.mkdir(exist_ok=True)
    (folder / "requirements.txt").write_text("\n".join(requirements))
    (folder / "agent.py").write_text("def answer(task): return task.text\n")
    return folder / "agent.py"


def real_wheels():
    """Return a folder with NumPy, pydantic and their dependencies, repacked from this Python."""
    found = {}
    pending = ["numpy", "pydantic"]
    while pending:
        installed = distribution(pending.pop())
        tag = installed.read_text("WHEEL").partition("Tag: ")[2].split()[0]
        found[f"{installed.name.replace('-', '_')}-{installed.version}-{tag}.whl"] = installed
        needs = map(Requirement, installed.requires or ())
        pending += [need.name for need in needs if not need.marker or need.marker.evaluate()]

    def repack(folder):
        for name, installed in found.items():
            with ZipFile(folder / name, "w", strict_timestamps=False) as wheel:
                for file in installed.files:
                    if not {"..", "__pycache__", "tests"} & set(file.parts):
                        wheel.write(file.locate(), str(file))

    return cached("wheels", sorted(found), repack)


def environment_with(*requirements):
    """Return a shared environment with libraries from `real_wheels`."""
    wheels = real_wheels()

    def fill(folder):
        with mock.patch.dict(os.environ, pip_variables(wheels)):
            install.install(update_lock(agent_needing(folder, *requirements)), folder / "venv")

    installer = Path(install.__file__).read_bytes()
    inputs = (installer, install.environment_key(Lock()), wheels.name, *requirements)
    return cached("environments", inputs, fill) / "venv"
