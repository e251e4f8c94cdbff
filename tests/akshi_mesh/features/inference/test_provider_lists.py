"""Every place that lists the model providers names the ones that the node knows."""

import re
from typing import get_args

import pytest

from akshi_mesh.features.inference.providers import PROVIDERS, ProviderName
from tests.reference.cli import ROOT


def test_provider_type_and_table_agree():
    assert set(get_args(ProviderName)) == set(PROVIDERS)


@pytest.mark.parametrize(
    ("file", "listing"),
    [
        ("docs/reference/cli.md", r"\| `PROVIDER` \|.*"),  # generated from the help
        ("docs/howto/models.md", r"(?m)^\|.*`.*"),
        ("akshi_mesh/gateways/dashboard/pages/models.py", r'(?m)^    "[a-z.]+":'),
    ],
)
def test_listing_names_every_provider(file, listing):
    text = " ".join(re.findall(listing, (ROOT / file).read_text()))
    assert set(PROVIDERS) <= set(re.findall(r"[a-z]+(?:\.cpp)?", text))
