"""Makes ``python -m holdfast`` run the ``holdfast`` command-line tool."""

from ._commands.cli import main

if __name__ == "__main__":
    main()
