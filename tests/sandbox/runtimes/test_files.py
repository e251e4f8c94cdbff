"""Only regular files are read as the files of an agent."""

from pathlib import Path

import pytest

from sandbox.runtimes.files import read_file


def test_a_directory_is_refused_by_its_name(tmp_path: Path) -> None:
    """By its descriptor, the error would name a number, and the descriptor would stay open."""
    with pytest.raises(IsADirectoryError) as refused:
        read_file(tmp_path, bytes_max=1)
    assert refused.value.filename == str(tmp_path)
