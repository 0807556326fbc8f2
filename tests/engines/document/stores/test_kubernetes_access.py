"""How a client finds the API server of Kubernetes and logs in there, and which rights it needs."""

import base64
import contextlib
import json
import logging
import os
import re
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

import holdfast
from holdfast import Misuse, Unavailable, Unsupported
from holdfast.engines import engine_for
from holdfast.engines.document.stores.kubernetes import KubernetesStore, access
from holdfast.engines.document.stores.kubernetes.api import VERBS
from holdfast.engines.document.stores.kubernetes.lease import LeaseVersion
from holdfast.lab.servers import eventually
from holdfast.lab.servers.kubernetes import ADMIN, WORKER, KubernetesServer
from tests.support import ROOT
from tests.support.client_control import renew_now
from tests.support.least_privilege import can_do_everything
from tests.support.pages import blocks

pytestmark = pytest.mark.live

Store = Callable[..., KubernetesStore]
GUIDE = ROOT / "docs" / "other-engines.md"
PAGE = ROOT / "docs" / "reference" / "urls.md"
EXAMPLES = ROOT / "examples" / "kubernetes"


@pytest.fixture
def store() -> Iterator[Store]:
    """Stores that are closed at the end."""
    with contextlib.ExitStack() as stack:
        yield lambda *target, **options: stack.enter_context(contextlib.closing(KubernetesStore(*target, **options)))


def works(target: Any) -> bool:
    with holdfast.connect(target, patience_s=60.0) as client, client.lock("x") as lease:
        return lease.token > 0


# -- in a pod


@pytest.fixture
def pod(kubernetes_session: KubernetesServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder that Kubernetes mounts into each pod, and the variables that it sets there."""
    (tmp_path / "namespace").write_text(kubernetes_session.new_namespace())
    (tmp_path / "ca.crt").write_text(kubernetes_session.ca.read_text())
    (tmp_path / "token").write_text(WORKER)
    monkeypatch.setattr(access, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(kubernetes_session.port))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    return tmp_path


def test_a_pod_needs_no_setting(pod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as proxy:  # it is meant for what the program requests outside
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        assert works("kubernetes://")
    assert KubernetesStore().namespace == (pod / "namespace").read_text()
    assert KubernetesStore("kubernetes:///other").namespace == "other"


def test_a_lease_outlives_the_token_with_which_it_was_acquired(pod: Path) -> None:
    with holdfast.connect("kubernetes://", patience_s=0.5) as client:
        lease = client.lock("x", ttl_s=120).acquire()
        (pod / "token").write_text("an expired token")
        eventually(lambda: renew_now(client) and lease.state == "UNSURE")
        (pod / "token").write_text(WORKER)
        eventually(lambda: renew_now(client) and lease.state == "HELD")
        lease.release()


def test_a_token_that_comes_late_is_found(pod: Path, monkeypatch: pytest.MonkeyPatch, store: Store) -> None:
    monkeypatch.setenv("HOME", str(pod))
    (pod / "token").unlink()
    late = store()
    for text, says in (("", "cannot be read"), (WORKER, "is empty")):
        with pytest.raises(Unavailable, match=says):
            late.read("x", 60)
        (pod / "token").write_text(text)
    assert late.read("x", 60) is None


# -- outside


def with_user(server: KubernetesServer, **user: Any) -> str:
    return f"kubernetes://?kubeconfig={server.kubeconfig(server.new_namespace(), user)}"


def test_a_client_certificate_logs_in(kubernetes_session: KubernetesServer) -> None:
    certificate, key = kubernetes_session.certificate("worker")
    assert works(with_user(kubernetes_session, **{"client-certificate": certificate.name, "client-key": str(key)}))
    data = {
        f"client-{name}-data": base64.b64encode(file.read_bytes()).decode()
        for name, file in (("certificate", certificate), ("key", key))
    }
    assert works(with_user(kubernetes_session, **data))


def test_the_program_of_a_managed_cluster_logs_in_again_when_its_token_is_refused(
    kubernetes_session: KubernetesServer, tmp_path: Path, store: Store
) -> None:
    status = {"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": {"token": WORKER}}
    (tmp_path / "credentials").write_text(json.dumps({**status, "status": {"token": "an expired token"}}))
    program = tmp_path / "log-in"
    program.write_text(f'#!/bin/sh\necho "$KUBERNETES_EXEC_INFO" >>{tmp_path}/asked\ncat {tmp_path}/credentials\n')
    program.chmod(0o755)
    # kubectl writes null where there are no arguments and variables.
    login = {"command": str(program), "args": None, "env": None, "provideClusterInfo": True}
    url = with_user(kubernetes_session, exec=login)
    with pytest.raises(Unavailable, match="credentials"):
        store(url).read("x", 60)
    (tmp_path / "credentials").write_text(json.dumps(status))
    assert works(url)
    asked = json.loads((tmp_path / "asked").read_text().splitlines()[0])
    assert asked["spec"]["cluster"]["server"] == f"https://{kubernetes_session.address}"


def test_a_user_is_impersonated_with_its_groups(kubernetes_session: KubernetesServer, store: Store) -> None:
    user = {"token": ADMIN, "as": "nobody", "as-uid": "7", "as-user-extra": {"a/b": ["c", "d"]}}
    with pytest.raises(Misuse, match='User "nobody" cannot get'):
        store(with_user(kubernetes_session, **user)).read("x", 60)
    user["as-groups"] = ["first", "system:masters"]
    assert store(with_user(kubernetes_session, **user)).read("x", 60) is None


def test_a_program_that_fails_is_named_with_what_it_said(kubernetes_session: KubernetesServer, store: Store) -> None:
    url = with_user(kubernetes_session, exec={"command": "sh", "args": ["-c", "echo log in first >&2; exit 3"]})
    with pytest.raises(Unavailable, match=r"sh .* code 3: log in first"):
        store(url).read("x", 5)
    url = with_user(kubernetes_session, exec={"command": "no-such-program", "installHint": "Install\nit."})
    with pytest.raises(Misuse, match=r"no-such-program .* is not installed. Install it\."):
        store(url).read("x", 5)


def test_a_context_and_a_namespace_are_chosen_in_several_files(
    kubernetes_session: KubernetesServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    space = kubernetes_session.new_namespace()
    content = json.loads(kubernetes_session.kubeconfig(space).read_text())
    name = "arn:aws:eks:eu-central-1:123456789012:cluster/shop"
    (tmp_path / "context").write_text(
        json.dumps({"contexts": [{"name": name, "context": content["contexts"][0]["context"]}]})
    )
    (tmp_path / "rest").write_text(json.dumps({**content, "contexts": None, "current-context": ""}))
    monkeypatch.setenv("KUBECONFIG", os.pathsep.join([str(tmp_path / one) for one in ("none", "context", "rest")]))
    url = f"kubernetes://{name.replace('/', '%2F')}"
    assert works(url)
    assert KubernetesStore(url).namespace == space
    assert KubernetesStore(f"{url}/other").namespace == "other"
    with pytest.raises(Misuse, match="no current context; known contexts: arn:aws"):
        KubernetesStore()
    with pytest.raises(Misuse, match="%2F"):
        KubernetesStore(f"kubernetes://{name}/other")


def test_a_client_of_the_official_package_is_used_with_its_settings(kubernetes_session: KubernetesServer) -> None:
    client = pytest.importorskip("kubernetes.client")
    settings = client.Configuration(host=f"https://{kubernetes_session.address}")
    settings.ssl_ca_cert = str(kubernetes_session.ca)
    settings.api_key = {"authorization": f"Bearer {WORKER}"}
    assert works(KubernetesStore(client.ApiClient(settings), namespace=kubernetes_session.new_namespace()))


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("kubernetes://?kubeconfig=/none", "the kubeconfig /none cannot be read"),
        ("kubernetes://?namespace=x", "no option 'namespace'"),
        ("kubernetes://other?kubeconfig={}", "no context 'other'; known contexts: test"),
    ],
)
def test_a_wrong_url_is_refused_at_once(url: str, says: str, kubernetes_session: KubernetesServer) -> None:
    file = kubernetes_session.kubeconfig("default")
    with pytest.raises(Misuse, match=says):
        engine_for(url.format(file))


@pytest.mark.parametrize(
    ("server", "proxy", "says"),
    [
        ("ftp://{}", "http://ada:secret@{}", "of Kubernetes must .* not 'ftp://127"),
        ("https://{}", "socks5://ada:secret@{}", "of the proxy .* not 'socks5://ada:"),
        ("https://{}", "http://ada:secret/1@{}", "of the proxy"),
        ("https://{}", "ada:secret@{}", "of the proxy"),
        ("https://{}", "{}", "of the proxy"),
    ],
)
def test_a_wrong_address_is_named_without_its_password(
    server: str, proxy: str, says: str, tmp_path: Path, store: Store
) -> None:
    with socket.socket() as silent:  # bound here, and not listening
        silent.bind(("127.0.0.1", 0))
        where = f"127.0.0.1:{silent.getsockname()[1]}"
        cluster = {"server": server.format(where), "proxy-url": proxy.format(where)}
        content = {
            "clusters": [{"name": "c", "cluster": cluster}],
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        }
        (tmp_path / "config").write_text(json.dumps(content))
        with pytest.raises(Misuse, match=says) as raised:
            store(f"kubernetes://c?kubeconfig={tmp_path / 'config'}").read("x", 5)
    assert "secret" not in str(raised.value)
    assert raised.value.__context__ is None


def test_a_kubeconfig_that_is_no_mapping_is_refused(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("- contexts")
    with pytest.raises(Misuse, match="must be a YAML mapping"):
        engine_for(f"kubernetes://?kubeconfig={tmp_path / 'config'}")


# -- rights


def test_the_role_of_the_example_is_enough_for_everything(kubernetes_session: KubernetesServer, pod: Path) -> None:
    """Its service account logs in by a token as a pod has it."""
    server, space = kubernetes_session, kubernetes_session.new_namespace()
    example = (EXAMPLES / "lead-leases.yaml").read_text()
    (role,) = [one for one in yaml.safe_load_all(example) if one["kind"] == "Role"]
    assert [yaml.safe_load(block.text) for block in blocks(GUIDE) if block.kind == "yaml"] == [role]
    verbs_on_the_page = PAGE.read_text("utf-8").partition("needs the verbs ")[2].partition(" on ")[0]
    assert [rule["verbs"] for rule in role["rules"]] == [re.findall(r"`(\w+)`", verbs_on_the_page)]
    for one in yaml.safe_load_all(example):
        group = "/api/v1" if one["apiVersion"] == "v1" else f"/apis/{one['apiVersion']}"
        if one["kind"] != "Deployment":  # there is nobody to carry that out
            path = f"{group}/namespaces/{space}/{one['kind'].lower()}s"
            for subject in one.get("subjects", ()):
                subject["namespace"] = space
            assert server.request("POST", path, one)[0] == 201
        else:
            assert one["spec"]["template"]["spec"]["serviceAccountName"] == "scheduler"
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 3600}}
    status, reply = server.request("POST", f"/api/v1/namespaces/{space}/serviceaccounts/scheduler/token", request)
    assert status == 201, reply
    token = reply["status"]["token"]
    leases = f"/apis/coordination.k8s.io/v1/namespaces/{space}/leases"
    eventually(lambda: server.request("GET", leases, token=token)[0] == 200, what="the role is not in force")
    assert server.request("GET", f"/api/v1/namespaces/{space}/secrets", token=token)[0] == 403
    (pod / "token").write_text(token)
    (pod / "namespace").write_text(space)
    can_do_everything("kubernetes://")
    assert server.request("GET", leases)[1]["items"]


def test_a_namespace_that_is_missing_is_named(kubernetes_session: KubernetesServer) -> None:
    file = kubernetes_session.kubeconfig("missing", {"token": "token-of-the-admin"})
    with pytest.raises(Misuse, match='namespaces "missing" not found'):
        works(f"kubernetes://?kubeconfig={file}")


def test_a_namespace_that_is_being_deleted_is_no_lack_of_rights(kubernetes_session: KubernetesServer) -> None:
    space = kubernetes_session.new_namespace()
    assert kubernetes_session.request("DELETE", f"/api/v1/namespaces/{space}")[0] == 200
    with pytest.raises(Misuse, match=r"being terminated$"):
        works(f"kubernetes://?kubeconfig={kubernetes_session.kubeconfig(space)}")


VERSION = LeaseVersion.of({"name": "holdfast.a.b", "uid": "uid", "resourceVersion": "1"}, {}, None)
NEEDS: dict[str, Callable[[KubernetesStore], object]] = {
    "get": lambda store: store.read("a.b", 9),
    "create": lambda store: store.write("a.b", "{}", None, 9),
    "update": lambda store: store.write("a.b", "{}", VERSION, 9),
    "delete": lambda store: store.delete("a.b", VERSION, 9),
    "list": lambda store: store.list("a", "", 9),
}


def test_each_right_is_needed_and_an_error_names_all(
    kubernetes_session: KubernetesServer, store: Store, caplog: pytest.LogCaptureFixture
) -> None:
    """That they are enough is shown by the contract suite, whose client has no others."""
    assert {*NEEDS, "watch"} == set(VERBS)
    refused = store(f"kubernetes://?kubeconfig={kubernetes_session.kubeconfig('default')}")
    for verb, call in NEEDS.items():
        with pytest.raises(
            Misuse, match=rf"cannot {verb} resource .* verbs: \[get, create, update, watch, delete, list\]"
        ):
            call(refused)
    with caplog.at_level(logging.WARNING, "holdfast"):
        watch = refused.watch(lambda key, document: None)
        watch.follow("a.b")
        eventually(lambda: "cannot watch resource" in caplog.text)
        watch.close()


def test_without_yaml_a_kubeconfig_says_what_to_install(
    kubernetes_session: KubernetesServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "yaml", None)
    with pytest.raises(Unsupported, match=r"pip install 'pyyaml>="):
        KubernetesStore(f"kubernetes://?kubeconfig={kubernetes_session.kubeconfig('default')}")
