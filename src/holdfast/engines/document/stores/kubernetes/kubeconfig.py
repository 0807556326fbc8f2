"""Reads a Kubernetes cluster's address and credentials from kubeconfig files, as kubectl does.

It supports contexts, certificates, tokens, and external commands that supply credentials (``exec`` plugins).
"""

from __future__ import annotations

import base64
import importlib
import json
import os
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple, cast

from .....clock import wall
from .....errors import Misuse, Unavailable, Unsupported, shown
from .....text_input import read_small_file
from .access import ClusterAccess, tls_context

PROGRAM_S = 60.0
"""The timeout, in seconds, for the external command that supplies Kubernetes credentials (a
kubeconfig's ``exec`` plugin).
"""

EARLY_S = 30.0
"""Credentials from a kubeconfig's ``exec`` plugin are refreshed this many seconds before they expire."""

Fields = Mapping[str, Any]


class LoginCredentials(NamedTuple):
    """The credentials of a Kubernetes user: a token, or a certificate with its key."""

    token: str = ""
    certificate: str = ""
    expires_at: float = float("inf")


class KubeconfigAccess(ClusterAccess):
    """The address of a Kubernetes API server and the credentials of a user, from kubeconfig files."""

    # `files` is like the variable KUBECONFIG: where several files name the same thing, the first one counts.

    def __init__(self, files: str, context: str = "", namespace: str = "") -> None:
        self._files = files
        self._context = context
        self._mutex = threading.RLock()
        self._credentials: LoginCredentials | None = None
        chosen = self._load()
        self.server = self._cluster.get("server") or ""
        self.namespace = namespace or chosen.get("namespace") or "default"
        self.proxy = self._cluster.get("proxy-url") or ""
        self.verifies = not self._cluster.get("insecure-skip-tls-verify", False)
        self.host_in_certificate = self._cluster.get("tls-server-name") or ""

    def _load(self) -> Fields:
        """Read the kubeconfig files, and return the settings of the chosen context."""
        config = _merged([Path(file).expanduser() for file in self._files.split(os.pathsep) if file])
        name = self._context or config["current-context"]
        if name not in config["contexts"]:
            known = ", ".join(sorted(config["contexts"])) or "none"
            what = f"no context {shown(name)}" if name else "no current context"
            raise Misuse(
                f"the kubeconfig {self._files} has {what}; known contexts: {known}. Choose one with "
                "kubernetes://CONTEXT/NAMESPACE. Write any / in a context's name as %2F"
            )
        chosen: Fields = config["contexts"][name]
        try:
            self._cluster: Fields = config["clusters"][chosen["cluster"]]
            self._user: Fields = config["users"][chosen["user"]] if chosen.get("user") else {}
        except KeyError as error:
            raise Misuse(
                f"the context {shown(name)} in the kubeconfig {self._files} refers to a cluster or user named "
                f"{error}, but the kubeconfig has no such entry"
            ) from None
        return chosen

    # The following methods provide the credentials for requests to the API server.

    def headers(self) -> Mapping[str, str]:
        if self._user.get("username"):
            login = f"{self._user['username']}:{self._user.get('password', '')}"
            return {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
        token = self._current().token
        return {"Authorization": f"Bearer {token}"} if token else {}

    def refused(self) -> None:
        with self._mutex:
            self._credentials = None
            # Read the kubeconfig files again, because another program may have logged in and
            # stored new credentials there.
            self._load()

    def _current(self) -> LoginCredentials:
        """Return credentials that have not expired."""
        with self._mutex:
            if self._user.get("tokenFile"):  # the token in this file may be replaced at any time
                return LoginCredentials(_read(self._user["tokenFile"], "the token").strip())
            if self._credentials is None or wall() >= self._credentials.expires_at - EARLY_S:
                self._credentials = self._log_in()
            return self._credentials

    def _log_in(self) -> LoginCredentials:
        if "exec" in self._user:
            return _ask_program(self._user["exec"], self._cluster)
        if "auth-provider" in self._user:
            raise Unsupported(
                f"the kubeconfig {self._files} uses an auth-provider, which holdfast does not support: log in "
                "with an exec plugin, a token or a client certificate"
            )
        certificate = _data(self._user, "client-certificate")
        return LoginCredentials(
            self._user.get("token", ""), certificate and certificate + _data(self._user, "client-key")
        )

    def tls(self) -> ssl.SSLContext:
        context = tls_context(ca_text=_data(self._cluster, "certificate-authority") or None, verify=self.verifies)
        if certificate := self._current().certificate:
            # Python's ssl module loads client certificates only from files. So write a temporary one, which only its
            # owner can read, and delete it right away.
            with tempfile.TemporaryDirectory() as folder:
                file = Path(folder) / "client.pem"
                file.write_text(certificate)
                context.load_cert_chain(file)
        return context


def _merged(files: Sequence[Path]) -> dict[str, Any]:
    """Merge the contents of several kubeconfig files."""
    found: dict[str, Any] = {"current-context": "", "contexts": {}, "clusters": {}, "users": {}}
    for file in files:
        if len(files) > 1 and not file.exists():
            continue
        content = _parsed(file)
        found["current-context"] = found["current-context"] or content.get("current-context") or ""
        for kind in ("contexts", "clusters", "users"):
            for one in content.get(kind) or ():
                fields = _with_paths(one.get(kind[:-1]) or {}, file.parent)
                found[kind].setdefault(str(one.get("name")), fields)
    return found


def _parsed(file: Path) -> dict[str, Any]:
    text = _read(file, "the kubeconfig")
    try:
        yaml: Any = importlib.import_module("yaml")
    except ModuleNotFoundError as error:
        raise Unsupported("a kubeconfig needs the package PyYAML: pip install 'holdfast[kubernetes]'") from error
    try:
        content = yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise Misuse(f"{file} is not a valid kubeconfig file: {' '.join(str(error).split())}") from None
    if not isinstance(content, dict):
        raise Misuse(
            f"{file} is not a valid kubeconfig file: it must be a YAML mapping with clusters, contexts and users"
        )
    return cast(dict[str, Any], content)


def _with_paths(fields: dict[str, Any], folder: Path) -> dict[str, Any]:
    """Return settings from a kubeconfig file with absolute instead of relative paths."""
    names = ("certificate-authority", "client-certificate", "client-key", "tokenFile")
    found = dict(fields)
    found |= {name: str(folder / fields[name]) for name in names if fields.get(name)}
    login = found.get("exec")
    if login and os.path.dirname(login["command"]):  # a bare command name is looked up in PATH
        found["exec"] = {**login, "command": str(folder / login["command"])}
    return found


def _data(fields: Fields, name: str) -> str:
    """Return a certificate or key from a kubeconfig, which contains it as base64 or names its file."""
    if data := fields.get(f"{name}-data"):
        return base64.b64decode(data).decode()
    return _read(fields[name], name) if fields.get(name) else ""


def _read(file: str | Path, what: str) -> str:
    try:
        return read_small_file(file)
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not text"
        raise Misuse(f"{what} {file} cannot be read: {reason}") from None


def _ask_program(login: Fields, cluster: Fields) -> LoginCredentials:
    """Run an external command to get credentials for a Kubernetes cluster, and return them. ``login`` is the
    kubeconfig's ``exec`` section, which names the command.
    """
    version = login.get("apiVersion", "client.authentication.k8s.io/v1")
    spec: dict[str, Any] = {"interactive": False}
    if login.get("provideClusterInfo"):
        names = ("server", "tls-server-name", "proxy-url", "insecure-skip-tls-verify")
        spec["cluster"] = {name: cluster[name] for name in names if cluster.get(name)}
        if authority := _data(cluster, "certificate-authority"):
            spec["cluster"]["certificate-authority-data"] = base64.b64encode(authority.encode()).decode()
        for extension in cluster.get("extensions") or ():
            if extension.get("name") == "client.authentication.k8s.io/exec":
                spec["cluster"]["config"] = extension.get("extension")
    environment = {one["name"]: one["value"] for one in login.get("env") or ()}
    environment["KUBERNETES_EXEC_INFO"] = json.dumps({"apiVersion": version, "kind": "ExecCredential", "spec": spec})
    command = [login["command"], *(login.get("args") or ())]
    try:
        done = subprocess.run(
            command,
            env={**os.environ, **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=PROGRAM_S,
            check=False,
        )
    except FileNotFoundError:
        hint = " ".join(str(login.get("installHint", "")).split())
        raise Misuse(f"the login program {command[0]} of the kubeconfig is not installed. {hint}".strip()) from None
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"the login program {command[0]} of the kubeconfig failed: {error}") from None
    try:
        status = json.loads(done.stdout)["status"]
        expires = status.get("expirationTimestamp")
        certificate = status.get("clientCertificateData") or ""
        return LoginCredentials(
            status.get("token") or "",
            certificate and f"{certificate}\n{status['clientKeyData']}",
            datetime.fromisoformat(expires).timestamp() if expires else float("inf"),
        )
    except (ValueError, KeyError, TypeError):
        said = " ".join(done.stderr.decode(errors="replace").split())[-300:]
        raise Unavailable(
            f"the kubeconfig's login program {command[0]} gave no credentials, and ended with code "
            f"{done.returncode}: {said}"
        ) from None
