"""`models vectors`: set up the local embedding model in [embeddings].

    install the libraries ─▶ download the model ─▶ test it ─▶ write the section ─▶ restart

Completed steps are skipped, and the configuration only changes once the model has worked.
"""

import importlib
import os
import re
import shutil
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.node.commands import restart
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.context.providers.agents import ENCODER_FILES, TOKENIZER_FILE
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.inference.config import RouterConfig
from akshi_mesh.process.config_change import changing, config_file
from akshi_mesh.process.installer import run_installer

DEFAULT: Final = "Xenova/all-MiniLM-L6-v2"  # 23 MB; the search thresholds are tuned for it
# The `embeddings` extra, by module. This project is not on any index, so pip is given the libraries
# instead of the extra.
LIBRARIES: Final = {
    "huggingface_hub": "huggingface-hub>=0.30",
    "numpy": "numpy>=2",
    "onnxruntime": "onnxruntime>=1.20",
    "tokenizers": "tokenizers>=0.21",
}
KEY: Final = ("embeddings", "model_path")
_ON_HUB: Final = re.compile(r"\w[\w.-]{0,95}/\w[\w.-]{0,95}")
_SAID_LINES_MAX: Final = 3


def set_up(session: Session, model: str | None) -> None:
    """Install and test a local embedding model, and configure the node to use it.

    `model` is a directory or a Hugging Face model name. If it is None, use the configured model, or
    else DEFAULT. A running node is restarted if its configuration changed.
    """
    session.require_home()
    path = config_file(session.last_config(), session.home).absolute()
    written = ConfigEdit(path).get(KEY)
    configured = str(path.parent / Path(written).expanduser()) if written else None
    model = model or configured or DEFAULT
    directory = Path(model).expanduser().absolute()
    is_local = directory.is_dir()
    if not (is_local or _ON_HUB.fullmatch(model)):
        why = (
            f"{model[:200]} is neither a directory nor a Hugging Face model name such as {DEFAULT}"
        )
        raise UsageError(why)
    _install(session.home.path, downloads=not is_local)
    if not is_local:
        directory = session.home.encoders_path.absolute() / model
        _download(model, directory)
    _try(directory)
    # Prefer a relative path, because a backup of the home may be restored elsewhere.
    is_beside = directory.is_relative_to(path.parent)
    with changing(path) as edit:
        edit.set(KEY, str(directory.relative_to(path.parent) if is_beside else directory))
    for route in edit.check().section(RouterConfig).spec.routes:
        if route.gives_vectors:
            output.note(f"documents are searched with {route.name} until you remove that model")
    if edit.is_changed and session.home.is_held():
        restart(session)
    result = {"model_path": str(directory), "file": str(path)}
    session.answer(result, text=f"semantic search now uses {directory.name}")


def _install(folder: Path, *, downloads: bool) -> None:
    """Install the missing libraries into the node's environment. Raises CommandFailed."""
    needed = (module for module in LIBRARIES if downloads or module != "huggingface_hub")
    if not (missing := [LIBRARIES[module] for module in needed if find_spec(module) is None]):
        return
    hint = f"install {' '.join(map(repr, missing))} for {sys.executable}, and try again"
    if find_spec("pip"):
        name = "pip"
        argv = [sys.executable, "-m", "pip", "install"]
    elif find_spec("uv") or shutil.which("uv"):  # `uv tool` makes environments without pip
        uv = [sys.executable, "-m", "uv"] if find_spec("uv") else ["uv"]
        name = "uv"
        argv = [*uv, "pip", "install", "--python", sys.executable]
    else:
        raise CommandFailed(
            "could not install the missing libraries: neither pip nor uv was found", hint=hint
        )
    output.note(f"installing {', '.join(missing)} into {sys.prefix}")
    done = run_installer(name, [*argv, *missing], folder=folder)
    if done.returncode:
        errors = [line for line in done.stderr.splitlines() if line.strip()][-_SAID_LINES_MAX:]
        raise CommandFailed(
            "\n".join((f"{name} could not install the libraries", *errors)), hint=hint
        )
    importlib.invalidate_caches()


def _download(model: str, directory: Path) -> None:
    """Download the tokenizer and weights, unless they already exist. Raises CommandFailed."""
    wanted = ((TOKENIZER_FILE,), ENCODER_FILES)
    if all(any((directory / name).is_file() for name in names) for names in wanted):
        return
    os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")
    hub = importlib.import_module("huggingface_hub")
    output.note(f"downloading {model} from Hugging Face into {directory}")
    hint = f"specify a directory with {ENCODER_FILES[0]} and {TOKENIZER_FILE}, or another model"
    try:
        offered = hub.list_repo_files(model)
        files = [next((name for name in names if name in offered), "") for names in wanted]
        for name in files if all(files) else ():
            hub.hf_hub_download(model, name, local_dir=directory)
    except Exception as failure:  # the exception type depends on the library's version
        why = " ".join(str(failure).split())[:200]
        raise CommandFailed(f"{model} could not be downloaded: {why}", hint=hint) from failure
    if not all(files):
        raise CommandFailed(f"{model} is not exported to ONNX with its tokenizer", hint=hint)


def _try(directory: Path) -> None:
    """Test the embedding model in `directory`, and raise UsageError if it does not work.

    A broken model would prevent the node from starting.
    """
    try:
        from akshi_mesh.features.journal.embeddings import OnnxEmbedder

        OnnxEmbedder(directory).vectors(["A sentence."])
    except UsageError:
        raise
    except Exception as failure:  # tokenizers and onnxruntime share no exception class
        why = f"{directory} does not contain a working sentence encoder: {str(failure)[:200]}"
        raise UsageError(why, hint=f"choose another model, such as {DEFAULT}") from failure
