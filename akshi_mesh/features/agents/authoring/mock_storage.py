"""Projects keep their own copies of `akshi_testing`, which import `MockStorage` by this path."""

from akshi_mesh.authoring.mock_storage import MockStorage

__all__ = ["MockStorage"]
