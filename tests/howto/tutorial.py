"""Follow the tutorial, and check the files that it leaves."""

from tests.howto.page import Page
from tests.howto.workbench import ROOT
from tests.libraries.images import jpeg_size, noise_png

PAGE = Page.read(ROOT / "docs/tutorial/first-app.md")


def photo():
    """Return 6 MB, as a phone's photo has. Pillow ignores the file's extension."""
    return noise_png(2_000, 1_000)


def follow(bench, directory, page=PAGE):
    for step in page.steps:
        bench.do(step)
    assert (directory / "received.jpg").read_bytes() == photo()
    assert jpeg_size((directory / "small.jpg").read_bytes()) == (320, 160)
