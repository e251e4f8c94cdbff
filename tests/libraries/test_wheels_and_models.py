"""An ordinary user gets a library without wheels and a Hugging Face model by following errors."""

import json
import os
import re
import subprocess
from contextlib import contextmanager

import pytest

from tests import installs
from tests.attacks.jail_helpers import SYSTEM_PYTHON

pytestmark = [pytest.mark.slow("libraries"), pytest.mark.timeout(3_600)]

SPELLS = """\
from num2words import num2words
def answer(task):
    return num2words(float(task.text), lang="fr", to="currency")
"""
TOKENIZES = """\
import json
from tokenizers import Tokenizer
tokenizer = Tokenizer.from_pretrained("sentence-transformers/all-MiniLM-L6-v2")
def answer(task):
    return str(json.loads(tokenizer.to_str())["model"]["vocab"][task.text])
"""
COMPARES = """\
import json, torch, transformers
NAME = "sentence-transformers/all-MiniLM-L6-v2"
tokenizer = transformers.AutoTokenizer.from_pretrained(NAME)
model = transformers.AutoModel.from_pretrained(NAME)
def answer(task):
    tokens = tokenizer(task.text.split(","), padding=True, return_tensors="pt")
    with torch.no_grad():
        vectors = (model(**tokens).last_hidden_state * tokens["attention_mask"][..., None]).sum(1)
    return json.dumps(torch.cosine_similarity(vectors[:1], vectors[1:]).tolist())
"""


@pytest.fixture(scope="module")
def hf_command(user):
    hub = user.home.with_name("hub")
    subprocess.run([installs.UV, "venv", "-q", "-p", SYSTEM_PYTHON, hub], check=True)
    installs.install(hub, "huggingface_hub")


@contextmanager
def added_by_hint(user, name, code, requirements):
    """Add an agent after running the command in its first error, and yield that error."""
    (folder := user.home / name).mkdir()
    (folder / f"{name}.py").write_text(code)
    (folder / "requirements.txt").write_text(requirements)
    user.run("akshi-node init --home node", name)
    add = f"akshi-node agents add {name}.py --tier 2 --home node"
    errors = user.attempt(add, name).stderr
    commands = re.findall(r"hint: [^`]*`([^`]*)`", errors)
    assert commands, errors
    hub = "".join(f"export {key}={os.environ[key]}\n" for key in os.environ if "HF_HUB_" in key)
    user.run(f"PATH=$PATH:{user.home.with_name('hub')}/bin\n{hub}{commands[-1]}", name)
    user.run(f"{add}\nakshi-node run --detach --listen off --home node", name)
    try:
        yield errors
    finally:
        user.run("akshi-node stop --home node", name)


def test_num2words_is_current_after_following_the_error(user):
    with added_by_hint(user, "spell", SPELLS, "num2words") as errors:
        assert "num2words 0.5.6 instead of" in errors
        printed = user.run("akshi-node task send self/spell 21.50 --home node", "spell")
    assert printed.strip() == "vingt et un euros et cinquante centimes"


@pytest.mark.usefixtures("hf_command")
def test_tokenizer_is_loaded_by_name_after_following_the_error(user):
    with added_by_hint(user, "split", TOKENIZES, "tokenizers"):
        printed = user.run("akshi-node task send self/split dogs --home node", "split")
    assert printed.strip() == "6077"  # its line in the model's vocab.txt, counted from 0


@pytest.mark.usefixtures("hf_command")
def test_torch_loads_a_model_by_name_after_following_the_error(user):
    with added_by_hint(user, "compare", COMPARES, "torch\ntransformers"):
        text = "a small dog,a little puppy,the quarterly tax report"
        send = f"akshi-node task send self/compare '{text}' --timeout 5m --home node"
        similar, unrelated = json.loads(user.run(send, "compare"))
    assert similar > 0.6
    assert unrelated < 0.2
