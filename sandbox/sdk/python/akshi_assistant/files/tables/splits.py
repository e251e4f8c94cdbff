"""Compatibility names for `currencies.py` and `directions.py`, which existing agents may import."""

from akshi_assistant.files.tables.currencies import apply_currency_column
from akshi_assistant.files.tables.directions import Marks, direction_column, mark_columns

__all__ = ["Marks", "apply_currency_column", "direction_column", "mark_columns"]
