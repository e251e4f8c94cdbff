"""An installer that ignores the lock cannot give a guard a new major version of its library."""

import tomllib
from importlib.metadata import version
from itertools import chain
from pathlib import Path

from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
REQUIRED = [Requirement(line) for line in PROJECT["dependencies"]]
OPTIONAL = [Requirement(line) for line in chain(*PROJECT["optional-dependencies"].values())]
# Why a library has no upper bound.
UNBOUNDED = {
    "its security fixes come in major versions": "certifi cryptography",
    "it runs only in a jail": "chardet python-calamine",
    "it finds addresses, and the handshake decides whom to trust": "ifaddr zeroconf",
    "it schedules work": "anyio cronsim trio",
    "it talks to the owner": "click genai-prices prompt-toolkit pygments segno structlog",
    "it computes embeddings": "huggingface-hub numpy onnxruntime tokenizers",
}


def test_each_dependency_has_an_upper_bound_or_a_reason():
    unbounded = {
        requirement.name for requirement in REQUIRED + OPTIONAL if "9999" in requirement.specifier
    }
    assert unbounded == set(" ".join(UNBOUNDED.values()).split())


def test_locked_versions_are_within_the_bounds():
    for requirement in REQUIRED:
        if not requirement.marker or requirement.marker.evaluate():
            assert version(requirement.name) in requirement.specifier, requirement
