"""The web console: a browser page that shows the live status of locks, elections and key-value stores. It needs the
extra ``console``.

- `collector` reads the status from the engine, and `updates` sends it to the connected browsers.
- `listing_pass` and `deserted` find the names to read, and `pacing` says how often the engine can afford a poll.
- `stores` reads the status of key-value stores.
- `actions` evicts, hands over and drains, and `action_runner` runs those changes in the background.
- `guard` checks HTTP requests, `app` answers them, and `serve` runs the server.
- The folder ``page`` has the files for the browser.
"""
