"""Compute the content identifier (CID) under which the owner approves an agent's code."""

import hashlib
from pathlib import Path

from identity.cid import wasm_cid
from sandbox.agent_spec import AgentSpec
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import agent_source


def file_cid(spec: AgentSpec) -> str:
    """Return the CID of an agent's component, Python source or program directory.

    Raises:
        InvalidAgent: the source is invalid, or is not a regular file.
        OSError: a file cannot be read.
    """
    if spec.command:
        return ProgramFolder(Path(spec.source)).cid(spec.command)
    if spec.uses_runner:
        from akshi_mesh.authoring.environments.source import SourceVersion

        return SourceVersion.read(spec).cid
    if spec.source:
        return agent_source(spec).cid
    component = read_file(Path(spec.wasm_path), bytes_max=WASM_BYTES_MAX)
    return wasm_cid(hashlib.sha256(component).digest())
