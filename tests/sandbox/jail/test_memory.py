"""Memory of the machine without an explanation is blamed only on a program that may hold it."""

import pytest

from sandbox.jail.memory import PinnedPages


@pytest.mark.parametrize(
    ("looks", "is_over"),  # each look: MiB without an explanation, packets so far
    [
        pytest.param([(300, 9_000), (600, 18_000)], True, id="it grows while the program sends"),
        pytest.param([(0, 9_000), (600, 9_010)], False, id="it grows by others"),
        pytest.param([(300, 9_000), (0, 9_000), (300, 18_000)], False, id="it comes and goes"),
        pytest.param([(2_000, 1)], True, id="the machine runs short"),
    ],
)
def test_pinned_pages(looks: list[tuple[int, int]], is_over: bool) -> None:
    pinned = PinnedPages(0)
    found = [
        pinned.is_over(512 << 20, unexplained=mb << 20, packets=packets, available=1 << 30)
        for mb, packets in looks
    ]
    assert any(found) == is_over
