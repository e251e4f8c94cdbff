"""The `defaults` key selects the behavior of a release."""

import pytest

from sandbox.rules.defaults import TODAY, _as_before_0_2, defaults_of


@pytest.mark.parametrize(
    ("key", "overlaps", "reads_attachments"),
    [
        (None, True, True),
        ("0.3", True, True),
        ("0.2", True, False),
        ("0.1", False, False),
        ("0.1+0.3", False, True),
    ],
)
def test_each_key_has_the_defaults_of_its_release(key, overlaps, reads_attachments):
    defaults = defaults_of(key)
    assert (defaults.overlaps, defaults.reads_attachments) == (overlaps, reads_attachments)


def test_release_0_1_keeps_its_behaviors():
    old = _as_before_0_2(TODAY)
    assert not any((old.overlaps, old.shows_docstring, old.text_has_all, old.limits_concurrency))
    assert all((old.allows_wasm_features, old.cuts_prompts, old.keeps_temperature))
