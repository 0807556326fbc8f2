"""On each engine but Redis, a user who is given what a message asks for can then do what was refused."""

import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from holdfast.lab.servers import NotInstalled, eventually
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.kubernetes import RIGHTS, WORKER, KubernetesServer
from holdfast.lab.servers.mysql import MySqlServer
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.s3 import S3Server
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.advice import findings, lock, part, refusal
from tests.support.commands import PROGRAM
from tests.support.least_privilege import as_user, can_do_everything, run

pytestmark = pytest.mark.live


def doctors_advice(url: str, namespace: str = "") -> str:
    finding = findings(url, namespace)["rights"]
    assert finding.severity == "unsafe"
    return finding.fix


SOURCES = pytest.mark.parametrize("advice_for", [refusal, doctors_advice])


# -- PostgreSQL


@pytest.fixture
def admin(postgres_session: PostgresServer) -> Iterator[Callable[[str], object]]:
    """Runs SQL in the new database ``advice``, in which the role ``app`` may do nothing."""
    postgres_session.sql("CREATE ROLE app LOGIN")
    postgres_session.sql("CREATE DATABASE advice")
    with psycopg.connect(postgres_session.url, dbname="advice", autocommit=True) as connection:
        yield lambda text: connection.execute(text.encode())
    postgres_session.sql("DROP DATABASE advice WITH (FORCE)")
    postgres_session.sql("DROP ROLE app")


@pytest.fixture
def app_url(postgres_session: PostgresServer) -> str:
    return f"postgresql://app@127.0.0.1:{postgres_session.port}/advice?schema=billing"


@SOURCES
def test_postgres_names_the_statements_that_create_the_schema(admin: Any, app_url: str, advice_for: Any) -> None:
    admin(part(r'(GRANT .*?AUTHORIZATION "\w+")', advice_for(app_url)))
    can_do_everything(app_url)


def test_postgres_names_the_grant_that_lets_a_role_create_the_schema(admin: Any, app_url: str) -> None:
    admin(part(r"\(or: (.*?)\)", refusal(app_url)))
    can_do_everything(app_url)


@SOURCES
def test_postgres_names_the_grant_for_an_empty_schema_of_another_role(
    admin: Any, app_url: str, advice_for: Any
) -> None:
    admin("CREATE SCHEMA billing")
    admin(part(r"may run: (.*)", refusal(app_url)))  # the role cannot see yet that there are no tables
    admin(part(r'if the schema exists.*?(GRANT .*? TO "\w+")', advice_for(app_url)))
    can_do_everything(app_url)


@SOURCES
def test_postgres_names_the_grants_for_the_tables_of_another_role(admin: Any, app_url: str, advice_for: Any) -> None:
    lock(app_url.replace("app@", "postgres@"))
    admin(part(r"may run: (.*)", advice_for(app_url)))
    can_do_everything(app_url)
    assert findings(app_url)["rights"].severity == "fine"


# -- MySQL


@pytest.mark.slow
def test_mysql_names_its_table_and_the_privileges_on_it(mysql_session: MySqlServer) -> None:
    pymysql = pytest.importorskip("pymysql")
    url = f"mysql://advised@127.0.0.1:{mysql_session.port}/advice"
    with pymysql.connect(host="127.0.0.1", port=mysql_session.port, user="root") as admin, admin.cursor() as cursor:
        cursor.execute("CREATE DATABASE advice")
        cursor.execute("USE advice")
        cursor.execute("CREATE USER advised@'127.0.0.1'")
        cursor.execute("GRANT SELECT, INSERT ON advice.* TO advised@'127.0.0.1'")
        cursor.execute(part("can run: (.*)", refusal(url)))
        cursor.execute("REVOKE SELECT ON advice.* FROM advised@'127.0.0.1'")
        message = refusal(url)
        privileges = part("holdfast needs (.*) on the table", message).replace(" and", ",")
        cursor.execute(f"GRANT {privileges} ON {part('on the table (.*)', message)} TO advised@'127.0.0.1'")
    can_do_everything(url)


# -- etcd


@SOURCES
def test_etcd_names_the_command_that_grants_its_keys(etcd_server: EtcdServer, advice_for: Any) -> None:
    if shutil.which("etcdctl") is None:
        raise NotInstalled("etcdctl", "etcd-client")
    etcd_server.require_login("ann", "pw", prefix="other/")
    url = part(r"use (etcd://\S+)", refusal(etcd_server.url)).replace(
        "user:password@host", f"ann:pw@{etcd_server.address}"
    )
    command = part(r"(etcdctl [^)]*)", advice_for(url)).replace("ROLE", "ours")
    run(command, ETCDCTL_API="3", ETCDCTL_ENDPOINTS=etcd_server.address, ETCDCTL_USER="root:pw")
    can_do_everything(url)


@pytest.mark.slow  # it needs a newer etcd than CI has
def test_the_doctor_reads_the_status_of_etcd_with_the_role_that_it_names(etcd_server: EtcdServer) -> None:
    etcd_server.require_login("ann", "pw")
    url = as_user(etcd_server.url, "ann:pw")
    if "status" not in (found := findings(url)):
        pytest.skip("this etcd shows its status to every user")
    etcd_server.login("root", "pw")
    etcd_server.request("auth/user/grant", {"user": "ann", "role": part(r"the role (\w+)", found["status"].fix)})
    assert "status" not in findings(url)


# -- ZooKeeper


@SOURCES
def test_zookeeper_admits_the_creator_and_others_under_a_chroot(
    zookeeper_session: ZooKeeperServer, zookeeper_url: str, advice_for: Any
) -> None:
    lock(as_user(zookeeper_url, "ann:pw"))
    bob = as_user(zookeeper_url, "bob:pw")
    message = advice_for(bob)
    assert "connect as the user who created" in message
    lock(as_user(zookeeper_url, "ann:pw"))

    assert "denies" in refusal(bob, "mine")  # ann has created /holdfast too
    with_chroot = bob + part(r"…(/\w+)", message)
    missing = part(r"the chroot (\S+) does not exist.*create it first", refusal(with_chroot))
    with contextlib.closing(zookeeper_session.client()) as admin:
        admin.create(missing)
        admin.stop()
    lock(with_chroot)


@SOURCES
def test_another_namespace_helps_where_zookeeper_denies_only_one(zookeeper_url: str, advice_for: Any) -> None:
    lock(zookeeper_url, "public")
    lock(as_user(zookeeper_url, "ann:pw"))
    bob = as_user(zookeeper_url, "bob:pw")
    assert "another namespace" in advice_for(bob)
    lock(bob, "mine")


def test_zookeeper_shows_the_login_that_a_private_acl_needs(zookeeper_url: str) -> None:
    url = f"{zookeeper_url}?acl=creator"
    lock(as_user(url, part(r"zookeeper://(\S+)@", refusal(url))))


# -- other document stores


def test_consul_names_the_policy_of_its_folder(tmp_path: Path) -> None:
    def create(what: str, body: object) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=30)) as connection:
            connection.request("PUT", f"/v1/acl/{what}", json.dumps(body), {"X-Consul-Token": server.token})
            return json.load(connection.getresponse())

    with ConsulServer(tmp_path, "admin") as server:
        url = f"consul://127.0.0.1:{server.port}/shop/locks"
        create("policy", {"Name": "advised", "Rules": part("a policy with (.*)", refusal(url))})
        token = create("token", {"Policies": [{"Name": "advised"}]})["SecretID"]
        can_do_everything(as_user(url, f":{token}"))


@pytest.mark.slow
def test_kubernetes_names_the_rule_of_its_role(kubernetes_session: KubernetesServer) -> None:
    server = kubernetes_session
    server.create("/api/v1/namespaces", "Namespace", "advice")
    url = f"kubernetes://?kubeconfig={server.kubeconfig('advice')}"
    path = f"/apis/{RIGHTS}/v1/namespaces/advice"
    server.create(f"{path}/roles", "Role", "advised", rules=[yaml.safe_load(part("this rule: (.*)", refusal(url)))])
    worker = {"apiGroup": RIGHTS, "kind": "User", "name": "worker"}
    role = {"apiGroup": RIGHTS, "kind": "Role", "name": "advised"}
    server.create(f"{path}/rolebindings", "RoleBinding", "advised", subjects=[worker], roleRef=role)
    leases = "/apis/coordination.k8s.io/v1/namespaces/advice/leases"
    eventually(lambda: server.request("GET", leases, token=WORKER)[0] == 200)
    can_do_everything(url)


@pytest.mark.slow
def test_mongodb_names_its_role(tmp_path: Path) -> None:
    servers = pytest.importorskip("holdfast.lab.servers.mongodb")
    pymongo = pytest.importorskip("pymongo")

    class WithLogins(servers.MongoServer):
        def argv(self) -> list[str]:
            return [*super().argv(), "--auth"]

    with WithLogins(tmp_path, replica_set="") as server:
        with pymongo.MongoClient(server.url) as first:  # may create the first user, and nothing else
            first.admin.command("createUser", "root", pwd="pw", roles=["root"])
        url = as_user(server.url, "app:pw")
        with pymongo.MongoClient(as_user(server.url, "root:pw"), authSource="admin") as admin:
            admin.test.command("createUser", "app", pwd="pw", roles=[])
            admin.test.command("grantRolesToUser", "app", roles=[part(r"needs the role (\w+)", refusal(url))])
        can_do_everything(url)


@pytest.mark.slow
def test_s3_names_the_actions_of_its_policy(
    minio_session: S3Server, minio_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    boto3 = pytest.importorskip("boto3")
    sts = boto3.Session().client("sts", endpoint_url=minio_session.endpoint, region_name="us-east-1")

    def restrict_to(on_objects: list[str], on_bucket: list[str]) -> None:
        bucket = f"arn:aws:s3:::{minio_session.bucket}"
        statements = [
            {"Effect": "Allow", "Action": on_objects, "Resource": [f"{bucket}/*"]},
            {"Effect": "Allow", "Action": on_bucket, "Resource": [bucket]},
        ]
        policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
        given = sts.assume_role(RoleArn="arn:aws:iam::0:role/app", RoleSessionName="app", Policy=policy)["Credentials"]
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", given["AccessKeyId"])
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", given["SecretAccessKey"])
        monkeypatch.setenv("AWS_SESSION_TOKEN", given["SessionToken"])

    with contextlib.closing(sts):
        restrict_to(["s3:GetObjectTagging"], ["s3:GetBucketLocation"])
        on_objects, _, on_bucket = part("holdfast needs (.*)", refusal(minio_url)).partition("on its objects")
        restrict_to(re.findall(r"s3:\w+", on_objects), re.findall(r"s3:\w+", on_bucket))
    can_do_everything(minio_url)


@pytest.mark.slow
def test_dynamodb_names_the_actions_for_its_table_and_for_creating_it(
    dynamodb_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The local server has no IAM, so the client library refuses in its place."""
    from botocore.client import BaseClient
    from botocore.exceptions import ClientError

    allowed: set[str] = set()
    call = BaseClient._make_api_call

    def call_if_allowed(client: BaseClient, action: str, arguments: object) -> object:
        if action not in allowed:
            reply = {"Error": {"Code": "AccessDeniedException"}, "ResponseMetadata": {"HTTPStatusCode": 400}}
            raise ClientError(reply, action)
        return call(client, action, arguments)

    monkeypatch.setattr(BaseClient, "_make_api_call", call_if_allowed)
    for _ in ("the items", "the table"):
        allowed.update(re.findall(r"[A-Z]\w+", part("holdfast needs dynamodb:(.*)", refusal(dynamodb_url))))
    can_do_everything(dynamodb_url)


# -- SQLite


@pytest.mark.skipif(sys.platform != "linux", reason="needs setpriv, since the superuser may write anywhere")
def test_a_file_that_is_read_only_works_after_chmod_and_so_does_another(tmp_path: Path) -> None:
    def command(*arguments: str) -> subprocess.CompletedProcess[str]:
        unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.getuid() == 0 else []
        return subprocess.run([*unprivileged, *PROGRAM, *arguments], capture_output=True, text=True, check=False)

    file = tmp_path / "locks.db"
    url = f"sqlite://{file}"
    lock(url)
    file.chmod(0o400)
    example = part(r"name another file \((.*?)\)", command("run", "x", "--engine", url, "--", "true").stderr)
    assert (
        command("run", "x", "--engine", example.replace("/path", f"{tmp_path}/other.db"), "--", "true").returncode == 0
    )

    report = json.loads(command("doctor", url, "--json", "--for", "10ms").stdout)
    (fix,) = [finding["fix"] for finding in report["findings"] if finding["check"] == "rights"]
    run(f"{part('write permission with ([a-z]+)', fix)} u+w {file}")
    assert command("run", "x", "--engine", url, "--", "true").returncode == 0


@pytest.mark.parametrize(("opened", "mode"), [("locks.db", r"chmod (\S+)"), (".", r"with mode (\d+)")])
def test_the_doctor_names_the_mode_that_closes_a_file_to_other_users(tmp_path: Path, opened: str, mode: str) -> None:
    url = f"sqlite://{tmp_path}/locks.db"
    lock(url)
    (tmp_path / opened).chmod(0o777)
    run(f"chmod {part(mode, findings(url)['permissions'].fix)} {tmp_path / opened}")
    assert findings(url)["permissions"].severity == "fine"
