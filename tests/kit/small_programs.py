"""A small program whose result depends on numbers in many kinds of places, and random edits of that program."""

import re
from pathlib import Path
from string import Template

# Each $name is a number that an edit may change. Those that start with `unused` cannot affect the result.
FILES = {
    "study.py": """
import functools, sys
import small_helper, small_package.models, small_space.inner.model
from small_helper import Scaled, imported
import small_plots
SIGMA = float(sys.argv[1])
TABLE = {"a": [$nested, (1, {$in_set})]}
def decorated(factor):
    def decorate(function):
        @functools.wraps(function)
        def wrapper(x): return factor * function(x)
        return wrapper
    return decorate
@functools.cache
@decorated($decorator)
def cached(x): return x + $cached
class Shape:
    SIDES = $attribute
    @property
    def area(self): return self.SIDES * $method
def closure(offset): return lambda x: x + offset
shifted, chosen = closure($closure), small_helper.CHOICES[$choice % 2]
bound, scaled = functools.partial(pow, $partial), Scaled($instance).apply
def unused(x): return x * $unused_function
def simulate(x, default=$default):
    import small_late
    return repr((
        x * SIGMA + $body, default, TABLE, cached(x), Shape().area, shifted(x), chosen(x), bound(x), scaled(x),
        imported(x), small_helper.FROM_ARGV, small_package.models.run(x), small_late.VALUE,
        small_space.inner.model.VALUE, [each + $comprehension for each in range(2)],
    ))
REPORTED = report(simulate)
PLOTTED = small_plots.WIDTH + $unused_plot
""",
    "small_helper.py": """
import sys
from small_deep import deep
FROM_ARGV = sys.argv[1] * 2
CHOICES = [lambda x: x + 1, lambda x: x - 1]
def imported(x): return deep(x) + $helper
class Scaled:
    def __init__(self, factor): self.factor = factor
    def apply(self, x): return self.factor * x + $other_method
if __name__ == "__main__":
    print($unused_main)
""",
    "small_deep.py": "def deep(x): return x * $deep\n",
    "small_late.py": "import small_later\nVALUE = small_later.VALUE + $late\n",
    "small_later.py": "VALUE = $later\n",
    "small_space/inner/model.py": "VALUE = $without_init\n",
    "small_plots.py": "WIDTH = $unused_module\n",
    "small_package/__init__.py": "BASE = $package\n",
    "small_package/models.py": "def run(x):\n    from . import BASE, parts\n    return BASE + parts.PART + x\n",
    "small_package/parts.py": "PART = $relative\n",
}


class SmallProgram:
    """The script calls `report(simulate)`, which its runner has to define. `argument` is its command line."""

    def __init__(self, random):
        self.history = []
        self._random = random
        self._numbers = dict.fromkeys(["argument", *re.findall(r"\$(\w+)", "".join(FILES.values()))], 1)
        self._comments = dict.fromkeys(FILES, 0)
        self._earlier = []

    @property
    def argument(self):
        return str(self._numbers["argument"])

    def edit(self):
        """Change a number, add a comment or go back to an earlier version. Return whether nothing should run again."""
        random, kind = self._random, self._random.choice(["number"] * 4 + ["comment", "undo"])
        self._earlier.append(dict(self._numbers))
        name = random.choice([*self._numbers] if kind == "number" else [*FILES])
        self.history.append((kind, name))
        if kind == "number":
            self._numbers[name] += 1
        elif kind == "comment":
            self._comments[name] += 1
        else:
            self._numbers = dict(random.choice(self._earlier))
        return kind == "comment" or (kind == "number" and name.startswith("unused"))

    def write(self, directory: Path, prelude=""):
        for name, text in FILES.items():
            (path := directory / name).parent.mkdir(parents=True, exist_ok=True)
            own = prelude if name == "study.py" else ""
            path.write_text("# a comment\n" * self._comments[name] + own + Template(text).substitute(self._numbers))
