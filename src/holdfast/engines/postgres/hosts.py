"""Which hosts libpq would connect to. holdfast looks their names up itself, since libpq does that with the GIL."""

import os
from collections.abc import Mapping
from typing import Any

from psycopg import pq
from psycopg.conninfo import make_conninfo

from ..._transport import names
from ..._util.chance import chance

_VARIABLES = {"host": "PGHOST", "hostaddr": "PGHOSTADDR", "port": "PGPORT", "load_balance_hosts": "PGLOADBALANCEHOSTS"}


def each_host(params: Mapping[str, Any]) -> list[dict[str, str]]:
    """Return the settings that choose each host, in libpq's order, from ``params``, a service or the environment."""
    found = _defaults(params) | {name: str(params[name]) for name in _VARIABLES if params.get(name) is not None}
    is_random = found.pop("load_balance_hosts", "") == "random"
    lists = {name: value.split(",") for name, value in found.items() if value}
    count = max([1, *(len(values) for name, values in lists.items() if name != "port")])
    if any(1 < len(values) < count for values in lists.values()):
        return [{}]  # libpq refuses these lists before any look-up, and says why
    hosts = [
        {name: values[number] if len(values) > 1 else values[0] for name, values in lists.items()}
        for number in range(count)
    ]
    if is_random:
        chance.shuffle(hosts)
        return [host | {"load_balance_hosts": "random"} for host in hosts]  # for the addresses of each
    return hosts


def _defaults(params: Mapping[str, Any]) -> dict[str, str]:
    service = params.get("service") or os.environ.get("PGSERVICE")
    if not service:
        known = {option.keyword.decode() for option in pq.Conninfo.parse(b"")}  # libpq 15 balances no load
        return {name: os.environ.get(variable, "") for name, variable in _VARIABLES.items() if name in known}
    # Only a connection shows a service's settings. With an invalid sslmode, it fails before it uses the network.
    pg = pq.PGconn.connect_start(make_conninfo(service=service, sslmode="invalid").encode())
    try:
        settings = {option.keyword.decode(): option.val or b"" for option in pg.info}
    finally:
        pg.finish()
    return {name: os.fsdecode(settings.get(name, b"")) for name in _VARIABLES}


def name_to_look_up(params: Mapping[str, Any]) -> str:
    """Return the name in the settings for one host, or "" if they have an address or a Unix socket."""
    host: str = params.get("host", "")
    is_socket = host.startswith(("/", "@")) or os.path.isabs(host)
    return "" if params.get("hostaddr") or is_socket or "," in host or names.is_numeric(host) else host
