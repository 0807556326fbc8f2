"""The web console: a browser page that shows the live status of locks, elections and key-value stores. It needs the
extra ``console``.

- `collector` reads the status from the engine, and `updates` sends it to the connected browsers.
- `stores` reads the status of key-value stores, and can move all data off one of their servers.
- `guard` checks HTTP requests, `app` answers them, and `serve` runs the server.
- The folder ``page`` has the files for the browser.
"""
