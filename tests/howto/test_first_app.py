"""The tutorial runs as it is written. Its last step downloads Pillow."""

import pytest

from tests.howto import tutorial
from tests.howto.workbench import workbench_for

pytestmark = pytest.mark.slow("stories")


def test_tutorial_works_as_written(monkeypatch):
    with workbench_for(tutorial.PAGE, monkeypatch) as (bench, directory, _):
        (directory / "roof.jpg").write_bytes(tutorial.photo())
        tutorial.follow(bench, directory)
