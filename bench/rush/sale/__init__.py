"""Measure a flash sale over HTTP: ``python -m bench flash-sale``.

`shop` is the service, and `customers` sends its requests. `plan` offers each load to each shop, and `page` shows the
figures.
"""
