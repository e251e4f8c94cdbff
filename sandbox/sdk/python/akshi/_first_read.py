"""Keep a typed value's generated defaults. Only a class that needs it loads `_defaults`."""

from akshi._host import runtime


def _as_first_read[ValueT](value: ValueT, classes: set[type], source: str) -> ValueT:
    """Return `value` with what the default factories of `classes` gave in the task's first run.

    `source` names what the value was read from, and must be the same in each run.
    """
    if classes and runtime.as_step is not None and not runtime.is_in_step():
        from akshi_schema.factories import may_generate

        if may_generate(frozenset(classes)):
            from akshi._defaults import restore_generated

            restore_generated(value, source)
    return value
