"""The user whom these tests share."""

import pytest

from tests.libraries.users import UserWithNode, public_folder


@pytest.fixture(scope="package")
def user():
    with public_folder() as folder:
        yield UserWithNode(folder)
