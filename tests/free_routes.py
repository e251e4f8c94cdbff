"""Declare a mock model free, which a route needs if the model has a paid name."""

from akshi_mesh.features.inference.providers import has_paid_name


def free_if_unpriced(model, *lines):
    """Return the `lines` of a route to `model`, with zero prices if it needs some and has none."""
    likes = [line.split('"')[1] for line in lines if line.startswith("like ")]
    if any(map(has_paid_name, [model, *likes])) and "price_in" not in "".join(lines):
        return ('price_in = "0.00USD"', 'price_out = "0.00USD"', *lines)
    return lines
