"""Generate the Markdown pages in docs/reference: ``make reference``.

The pages are built from holdfast's source code and from the help texts of the ``holdfast`` command. The result is the
same for all versions of Python and of the dependencies.

The modules of this package are:

- `pages`: lists which classes and functions go on which page.
- `source`: finds their definitions in the source code.
- `api`: writes the Markdown for the Python API.
- `command`: writes the Markdown for the command line.
"""
