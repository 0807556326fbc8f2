"""Makes ``python -m holdfast`` run the ``holdfast`` command-line tool."""

from .cli import main

if __name__ == "__main__":
    main()
