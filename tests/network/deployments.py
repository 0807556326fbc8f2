"""The columns of the table: each function starts the servers of one engine, and yields their URLs with host names."""

import json
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pymongo

from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.dynamodb import DynamoServer
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.kubernetes import KubernetesServer
from holdfast.lab.servers.mongodb import MongoServer
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster, Sentinel
from holdfast.lab.servers.s3 import S3Server
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.network.hosts import SERVER
from tests.network.tls import DOMAIN, OTHER_DOMAIN, Tls

NAME = f"db.{DOMAIN}"


class Urls(NamedTuple):
    """The ways to one deployment. For the store, each is the URLs of its nodes, with spaces between them."""

    plain: str
    tls: str = ""
    redis_servers: Sequence[RedisServer] = ()
    """Those that keep the data."""

    @property
    def uncertified(self) -> str:
        return self.tls.replace(DOMAIN, OTHER_DOMAIN)


def _named(url: str) -> str:
    return url.replace("127.0.0.1", NAME)


def _nodes(ports: list[int]) -> list[str]:
    return [f"node{number}.{DOMAIN}:{port}" for number, port in enumerate(ports)]


def redis(folder: Path, tls: Tls) -> Iterator[Urls]:
    with RedisServer(folder) as server:
        front = f"rediss://{NAME}:{tls.front(server.port)}?ssl_ca_certs={tls.certificate}"
        yield Urls(_named(server.url), front, [server])


def sentinel(folder: Path, tls: Tls) -> Iterator[Urls]:
    with RedisServer(folder) as primary:
        settings = ["resolve-hostnames yes", "announce-hostnames yes", f"monitor named {NAME} {primary.port} 1"]
        with Sentinel(folder, primary.port, 30_000, *(f"sentinel {setting}" for setting in settings)) as watcher:
            yield Urls(f"redis+sentinel://sentinel.{DOMAIN}:{watcher.port}/named", redis_servers=[primary])


def cluster(folder: Path, tls: Tls) -> Iterator[Urls]:
    nodes = RedisCluster(folder, "--cluster-preferred-endpoint-type", "hostname", replicas=False)
    for number, node in enumerate(nodes.servers):
        node.arguments += ("--cluster-announce-hostname", f"node{number}.{DOMAIN}")
    with nodes:
        yield Urls(_named(nodes.url), redis_servers=nodes.servers)


def quorum(folder: Path, tls: Tls) -> Iterator[Urls]:
    with QuorumServers(folder, *SYNCED, count=3) as nodes:
        plain = ",".join(_nodes([node.port for node in nodes.servers]))
        fronts = ",".join(_nodes([tls.front(node.port) for node in nodes.servers]))
        yield Urls(f"redis+quorum://{plain}", f"rediss+quorum://{fronts}?ssl_ca_certs={tls.certificate}", nodes.servers)


def store(folder: Path, tls: Tls) -> Iterator[Urls]:
    with QuorumServers(folder, count=3) as nodes:
        plain = _nodes([node.port for node in nodes.servers])
        fronts = _nodes([tls.front(node.port) for node in nodes.servers])
        yield Urls(
            " ".join(f"redis://{node}" for node in plain),
            " ".join(f"rediss://{node}?ssl_ca_certs={tls.certificate}" for node in fronts),
            nodes.servers,
        )


def postgres(folder: Path, tls: Tls) -> Iterator[Urls]:
    server = PostgresServer(folder, "ssl=on", "max_connections=400")
    for source, name in ((tls.certificate, "server.crt"), (tls.key, "server.key")):
        shutil.chown(shutil.copy(source, server.data / name), "postgres")
    with server:
        url = _named(server.url)
        yield Urls(url, f"{url}?sslmode=verify-full&sslrootcert={tls.certificate}")


def etcd(folder: Path, tls: Tls) -> Iterator[Urls]:
    with EtcdServer(folder) as server:
        yield Urls(_named(server.url), f"etcds://{NAME}:{tls.front(server.port, 'h2')}?ca={tls.certificate}")


def zookeeper(folder: Path, tls: Tls) -> Iterator[Urls]:
    with ZooKeeperServer(folder) as server:
        yield Urls(_named(server.url), f"zookeepers://{NAME}:{tls.front(server.port)}?ca={tls.certificate}")


def mysql(folder: Path, tls: Tls) -> Iterator[Urls]:
    with MySqlServer(
        folder, f"--ssl-cert={tls.certificate}", f"--ssl-key={tls.key}", "--max-connections=400"
    ) as server:
        url = _named(server.url)
        yield Urls(url, f"{url}?ssl_ca={tls.certificate}")


def mongodb(folder: Path, tls: Tls) -> Iterator[Urls]:
    with MongoServer(folder) as server:
        with pymongo.MongoClient(server.direct_url) as client:
            # A client with a list of hosts goes to the address that the replica set announces.
            config = client.admin.command("replSetGetConfig")["config"]
            config["members"][0]["host"] = f"{SERVER}:{server.port}"
            client.admin.command("replSetReconfig", config, force=True)
        url = _named(server.direct_url)
        front = url.replace(f":{server.port}", f":{tls.front(server.port)}")
        yield Urls(url, f"{front}&tls=true&tlsCAFile={tls.certificate}")


def dynamodb(folder: Path, tls: Tls) -> Iterator[Urls]:
    with DynamoServer(folder) as server:
        yield _with_endpoint(server, tls)


def minio(folder: Path, tls: Tls) -> Iterator[Urls]:
    with S3Server(folder) as server:
        yield _with_endpoint(server, tls)


def _with_endpoint(server: DynamoServer | S3Server, tls: Tls) -> Urls:
    url = server.new_url()
    return Urls(_named(url), url.replace(server.endpoint, f"https://{NAME}:{tls.front(server.port)}"))


class _Consul(ConsulServer):
    def argv(self) -> list[str]:
        # To a server, all hosts are one client.
        return [*super().argv(), "-hcl", "limits { http_max_conns_per_client = 800 }"]


def consul(folder: Path, tls: Tls) -> Iterator[Urls]:
    with _Consul(folder) as server:
        yield Urls(_named(server.url), f"consuls://{NAME}:{tls.front(server.port)}?ca={tls.certificate}")


def kubernetes(folder: Path, tls: Tls) -> Iterator[Urls]:
    class Named(KubernetesServer):
        def argv(self) -> list[str]:
            by_name = f"{tls.certificate},{tls.key}:*.{DOMAIN},*.{OTHER_DOMAIN}"
            return [*super().argv(), "--advertise-address", SERVER, "--tls-sni-cert-key", by_name]

    with Named(folder) as server:
        config = json.loads(server.kubeconfig(server.new_namespace()).read_text())
        for domain in (DOMAIN, OTHER_DOMAIN):
            way = {"server": f"https://db.{domain}:{server.port}", "certificate-authority": str(tls.certificate)}
            config["clusters"][0]["cluster"] = way
            (folder / domain).write_text(json.dumps(config))
        url = f"kubernetes://?kubeconfig={folder / DOMAIN}"
        yield Urls(url, url)


_ON_REDIS = (redis, sentinel, cluster, quorum, store)
_DOCUMENT_STORES = (mysql, mongodb, dynamodb, minio, consul, kubernetes)
ON_REDIS = {start.__name__ for start in _ON_REDIS}
DEPLOYMENTS = {start.__name__: start for start in (*_ON_REDIS, postgres, etcd, zookeeper, *_DOCUMENT_STORES)}
