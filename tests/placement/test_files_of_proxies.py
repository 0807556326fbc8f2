"""The refusal of a proxy's configuration says how to place keys as that proxy does."""

import re
from pathlib import Path

import pytest

from holdfast import Misuse
from holdfast.placement import NginxRing, ketama_twemproxy
from holdfast.placement.nodes_file import load

KEYS = [f"{number * 7919}:{{{number}}}" for number in range(200)]
WEIGHTS = {"web1:6379": 2, "web2:6379": 1}
SERVERS = "   - web1:6379:2\n   - web2:6379:1\n"
UPSTREAM = "  server web1:6379 weight=2;\n  server web2:6379;\n"


def refusal(file: Path, text: str) -> str:
    file.write_text(text)
    with pytest.raises(Misuse) as raised:
        load(file)
    return str(raised.value)


@pytest.mark.parametrize("settings", [{}, {"hash": "md5"}, {"hash": "crc32a", "hash_tag": "{}"}])
def test_the_advice_for_a_twemproxy_pool_leads_to_its_servers(tmp_path, settings):
    file = tmp_path / "pool.yml"
    written = "".join(f'  {name}: "{value}"\n' for name, value in settings.items())
    lines = re.findall(
        r"'(\w+: [^']+)'", refusal(file, f"cache:\n  listen: 127.0.0.1:22121\n{written}  servers:\n{SERVERS}")
    )
    file.write_text("\n".join([*lines, "nodes:", SERVERS]))
    assert load(file).locate(KEYS) == ketama_twemproxy(WEIGHTS, **settings).locate(KEYS)


@pytest.mark.parametrize("setting", ["distribution: modula", "hash: murmur"])
def test_a_pool_that_no_algorithm_matches_gets_no_advice(tmp_path, setting):
    assert "no algorithm" in refusal(tmp_path / "pool.yml", f"cache:\n  {setting}\n  servers:\n{SERVERS}")


@pytest.mark.parametrize("settings", ["", "  timeout: 1\n", "  namespace: shop\n", "  hash: md5\n  ttl: 600\n"])
def test_servers_among_the_settings_of_another_program_are_not_called_a_pool(tmp_path, settings):
    message = refusal(tmp_path / "memcached.yml", f"production:\n{settings}  servers:\n{SERVERS}")
    assert "'production' has 'servers': keep only that list, and rename it to 'nodes'" in message
    assert not re.search("twemproxy|ketama|fnv1a_64", message)


@pytest.mark.parametrize("text", [UPSTREAM, f"http {{\n upstream app {{\n  hash $uri consistent;\n{UPSTREAM} }}\n}}\n"])
def test_the_advice_for_an_nginx_upstream_leads_to_its_servers(tmp_path, text):
    file = tmp_path / "nginx.conf"
    [algorithm] = re.findall(r"--algorithm (\w+)", refusal(file, text))
    file.write_text("web1:6379 weight=2\nweb2:6379\n")
    assert load(file, algorithm=algorithm).locate(KEYS) == NginxRing(WEIGHTS).locate(KEYS)


def test_the_advice_for_nginx_leaves_out_servers_that_get_no_keys(tmp_path):
    file = tmp_path / "nginx.conf"
    file.write_text("server 10.0.0.1:80 down;\nserver 10.0.0.2:80;\n")
    with pytest.raises(Misuse, match="leave out those marked 'down'"):
        load(file)
