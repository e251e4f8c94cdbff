"""The path of `akshi_assistant.files.pagination` up to release 0.9, which agents may import."""

from akshi_assistant.errors import NotCalled
from akshi_assistant.files.pagination import PART_CHARS, document_part, text_part
from akshi_values import Document, Json

__all__ = ["PART_CHARS", "Document", "Json", "NotCalled", "document_part", "text_part"]
