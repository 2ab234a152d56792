"""Take the pictures of README.md and docs/ again: `make docs-pictures`. All of them show one real cluster at work.

To add a picture, write a module with `take(endpoints, directory)`, and name it in `PICTURES`.
"""

from pathlib import Path

from . import of_console, of_timeline, of_top
from .stage import stage

PICTURES = (of_top, of_console, of_timeline)


def main() -> None:
    with stage() as endpoints:
        for picture in PICTURES:
            picture.take(endpoints, Path(__file__).parent)


if __name__ == "__main__":  # processes of multiprocessing import this module, too
    main()
