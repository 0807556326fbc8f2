"""The option ``--svg``, which saves a picture of a placement."""

import click

from .output import say

svg_option = click.option(
    "--svg", type=click.Path(dir_okay=False), metavar="FILE", help="Also save a picture of the result to this file."
)


def save_svg(path: str, text: str) -> None:
    """Write an SVG picture to a file, and print the file's path on stderr."""
    with open(path, "w", encoding="utf-8") as file:
        file.write(text)
    say(f"drawn: {path}")
