"""Write docs/reference as Markdown from the source and the command's help texts: ``make reference``.

`pages` says which names are on which page, `source` finds their definitions, and `api` and `command` write the text.
The text is the same for all versions of Python and of the dependencies.
"""
