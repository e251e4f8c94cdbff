"""`models vectors`, with a mock hub, installer and model."""

import subprocess
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.commands.inference import encoder_setup
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from tests.promises import world

MODEL = "encoders/Xenova/all-MiniLM-L6-v2"


@pytest.fixture
def rig(monkeypatch, capsys):
    def download(_model, name, local_dir):
        (local_dir / name).parent.mkdir(parents=True, exist_ok=True)
        (local_dir / name).write_text("weights")
        rig.fetched.append(name)

    def install(_name, words, folder):
        rig.installed += words[-1:]
        return subprocess.CompletedProcess(words, rig.pip_fails, "", "no such wheel")

    def load(directory):
        if rig.is_broken:
            raise RuntimeError("protobuf parsing failed")
        return SimpleNamespace(vectors=list)

    def run(*words):
        code = main(["models", "vectors", *words, "--home", str(rig.home)])
        return code, capsys.readouterr().err

    with world.directory() as directory:
        rig = SimpleNamespace(home=world.node(directory, "host", "# mine\n").home, run=run)
        rig.fetched, rig.installed, rig.restarts, rig.pip_fails, rig.is_broken = [], [], [], 0, 0
        rig.offered = ["onnx/model.onnx", "onnx/model_quantized.onnx", "tokenizer.json"]
        hub = SimpleNamespace(list_repo_files=lambda _: rig.offered, hf_hub_download=download)
        monkeypatch.setitem(sys.modules, "huggingface_hub", hub)
        monkeypatch.setattr(encoder_setup, "find_spec", lambda name: name != "numpy" or None)
        monkeypatch.setattr(encoder_setup, "run_installer", install)
        monkeypatch.setattr("akshi_mesh.features.journal.embeddings.OnnxEmbedder", load)
        monkeypatch.setattr(encoder_setup, "restart", rig.restarts.append)
        yield rig


def config_of(rig):
    return (rig.home / "runtime.toml").read_text()


def test_models_vectors_installs_downloads_and_restarts_once(rig, monkeypatch) -> None:
    monkeypatch.setattr(Home, "is_held", lambda _: True)
    assert [rig.run()[0], rig.run()[0]] == [0, 0]
    assert tomllib.loads(config_of(rig))["embeddings"] == {"model_path": MODEL}
    assert rig.fetched == ["tokenizer.json", "onnx/model_quantized.onnx"]
    assert (set(rig.installed), len(rig.restarts)) == ({"numpy>=2"}, 1)


def test_local_model_directory_is_kept_and_needs_no_download(rig, tmp_path) -> None:
    assert [rig.run(str(tmp_path))[0], rig.run()[0]] == [0, 0]
    assert tomllib.loads(config_of(rig))["embeddings"] == {"model_path": str(tmp_path)}
    assert (rig.fetched, rig.restarts) == ([], [])


@pytest.mark.parametrize(
    ("words", "error", "said"),
    [
        (["../../up"], {}, "is neither a directory nor a Hugging Face model"),
        ([], {"pip_fails": 1}, "no such wheel"),
        ([], {"offered": ["tokenizer.json"]}, "is not exported to ONNX"),
        ([], {"is_broken": True}, "does not contain a working sentence encoder"),
    ],
)
def test_failed_setup_step_is_reported_and_writes_nothing(rig, words, error, said) -> None:
    before = config_of(rig)
    vars(rig).update(error)
    code, err = rig.run(*words)
    assert (bool(code), said in err, config_of(rig)) == (True, True, before)


def test_installed_libraries_match_embeddings_extra() -> None:
    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text())["project"]
    assert project["optional-dependencies"]["embeddings"] == [*encoder_setup.LIBRARIES.values()]
