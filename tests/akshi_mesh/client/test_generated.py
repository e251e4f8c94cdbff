"""The blocking wrappers match the async methods. `make reference` regenerates them."""

import pytest

from tests.reference.blocking_client import FILES, FOLDER, generated

pytestmark = pytest.mark.slow("processes")  # the generator runs ruff


@pytest.mark.parametrize("file", FILES)
def test_the_blocking_wrappers_are_up_to_date(file):
    assert (FOLDER / file).read_text() == generated(file), "make reference"
