"""`models vectors`: set up the model of [embeddings].

    install the libraries ─▶ download the model ─▶ try it ─▶ write the section ─▶ restart

Each step that is done already is left out, and nothing is written before the model has worked.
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
from akshi_mesh.cli.hooks import command_hooks
from akshi_mesh.cli.session import Session
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.context.hooks import ENCODER_FILES, TOKENIZER_FILE, home_hooks
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.inference.config import RouterConfig
from akshi_mesh.process.config_change import changing, config_file
from akshi_mesh.process.installer import run_installer

DEFAULT: Final = "Xenova/all-MiniLM-L6-v2"  # 23 MB; the thresholds of the search come from it
# The extra `embeddings`, by module. No index has this package, so pip cannot be given the extra.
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
    """Let the node embed with `model`; by default with the one that it has, else with DEFAULT."""
    session.require_home()
    path = config_file(session.last_config(), session.home).absolute()
    written = ConfigEdit(path).get(KEY)
    kept = str(path.parent / Path(written).expanduser()) if written else None
    model = model or kept or DEFAULT
    directory = Path(model).expanduser().absolute()
    is_local = directory.is_dir()
    if not (is_local or _ON_HUB.fullmatch(model)):
        why = f"{model[:200]} is no directory, and no model on Hugging Face such as {DEFAULT}"
        raise UsageError(why)
    _install(session.home.path, downloads=not is_local)
    if not is_local:
        _download(model, directory := session.home.encoders_path.absolute() / model)
    _try(directory)
    # A backup has the home, and may be restored in another place.
    is_beside = directory.is_relative_to(path.parent)
    with changing(path) as edit:
        edit.set(KEY, str(directory.relative_to(path.parent) if is_beside else directory))
    for route in edit.check().section(RouterConfig).spec.routes:
        if route.gives_vectors:
            output.note(f"documents are searched with {route.name} until you remove that model")
    if edit.is_changed and session.home.is_held():
        command_hooks().restart_node(session)
    result = {"model_path": str(directory), "file": str(path)}
    session.answer(result, text=f"the node searches by meaning with {directory.name}")


def _install(folder: Path, *, downloads: bool) -> None:
    """Install the missing libraries beside the node's own. Raises CommandFailed."""
    needed = (one for one in LIBRARIES if downloads or one != "huggingface_hub")
    if not (missing := [LIBRARIES[one] for one in needed if find_spec(one) is None]):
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
        raise CommandFailed("libraries are missing, and there is neither pip nor uv", hint=hint)
    output.note(f"installing {', '.join(missing)} into {sys.prefix}")
    done = run_installer(name, [*argv, *missing], folder=folder)
    if done.returncode:
        said = [line for line in done.stderr.splitlines() if line.strip()][-_SAID_LINES_MAX:]
        raise CommandFailed(
            "\n".join((f"{name} could not install the libraries", *said)), hint=hint
        )
    importlib.invalidate_caches()


def _download(model: str, directory: Path) -> None:
    """Fetch the tokenizer and the weights, unless they are there. Raises CommandFailed."""
    wanted = ((TOKENIZER_FILE,), ENCODER_FILES)
    if all(any((directory / name).is_file() for name in names) for names in wanted):
        return
    os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")
    hub = importlib.import_module("huggingface_hub")
    output.note(f"downloading {model} from Hugging Face into {directory}")
    hint = f"name a directory with {ENCODER_FILES[0]} and {TOKENIZER_FILE}, or another model"
    try:
        offered = hub.list_repo_files(model)
        files = [next((name for name in names if name in offered), "") for names in wanted]
        for name in files if all(files) else ():
            hub.hf_hub_download(model, name, local_dir=directory)
    except Exception as failure:  # its releases raise the errors of different HTTP clients
        said = " ".join(str(failure).split())[:200]
        raise CommandFailed(f"{model} could not be downloaded: {said}", hint=hint) from failure
    if not all(files):
        raise CommandFailed(f"{model} is not exported to ONNX with its tokenizer", hint=hint)


def _try(directory: Path) -> None:
    """Raise UsageError unless the model gives a vector: else the node would not start with it."""
    try:
        home_hooks().load_encoder(directory).vectors(["A sentence."])
    except UsageError:
        raise
    except Exception as failure:  # tokenizers and onnxruntime have no common class for it
        why = f"{directory} has no sentence encoder that works: {str(failure)[:200]}"
        raise UsageError(why, hint=f"name another, such as {DEFAULT}") from failure
