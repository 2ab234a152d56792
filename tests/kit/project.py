"""What pyproject.toml says about the package."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
SHIPPED = PYPROJECT["tool"]["hatch"]["build"]["only-include"]
DIRECTORIES = [name for name in SHIPPED if (ROOT / name).is_dir()]
