"""Generate the Markdown pages in docs/reference: ``make reference``.

The pages of the Python API are made from the text of the source, so no version of Python or a library changes them.

- `pages`: writes a section for each name in `tools.public_names`.
- `signatures`, `docstrings`: write the two parts of a section.
- `catalog`: knows what is shown, and where a link to it leads.
- `members`, `received`: find the public members, and the types that users get from them.
- `source`: finds definitions in the source code.
- `command`: writes the Markdown for the command line.
- `topics`: writes the pages whose text is the docstring of a module.
- `environment`, `limits`: write the tables of environment variables and of size limits.
- `extension`: gives each name its anchor and its place in the search, while the site is built.
"""
