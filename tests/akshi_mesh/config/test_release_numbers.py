"""The release number 0.10 is never taken for 0.1."""

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.errors import OperatorError


@pytest.mark.parametrize("value", ["0.10", '"0.10"'])
def test_defaults_of_0_10_are_refused_and_not_reported_as_0_1(value, tmp_path):
    (tmp_path / "a.py").touch()
    file = tmp_path / "runtime.toml"
    file.write_text(f'[[agents]]\nname = "a"\nsource = "a.py"\ndefaults = {value}\n')
    with pytest.raises(OperatorError, match="defaults") as refusal:
        load_config(file, home=tmp_path)
    assert "number 0.1" not in str(refusal.value)
