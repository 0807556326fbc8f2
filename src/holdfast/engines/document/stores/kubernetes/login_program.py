"""Runs the program that a kubeconfig names for its credentials (an ``exec`` plugin)."""

import contextlib
import json
import math
import os
import subprocess
import threading
from collections.abc import Mapping
from typing import IO, Any, NamedTuple

from ....._util.clock import monotonic, wall
from ....._util.contexts import BackgroundThread
from .....errors import Misuse, Unavailable
from .lease import time_of

PROGRAM_S = 120.0
"""How long one run may take. A person may have to log in meanwhile."""

EARLY_S = 30.0
"""How long before credentials expire the program runs again, while they are still used."""

REST_S = 1.0
"""The shortest pause between two runs, even if the first one failed or the server refuses its credentials."""


class ProgramCredentials(NamedTuple):
    """A token, or a certificate with its key."""

    token: str = ""
    certificate: str = ""


class LoginProgram:
    """A login program that runs in the background, so that no request waits longer than its own timeout.

    ``login`` is the kubeconfig's section ``exec``, and ``cluster`` is what the program may be told about the cluster.
    """

    def __init__(self, login: Mapping[str, Any], cluster: Mapping[str, Any]) -> None:
        self.credentials = ProgramCredentials()
        self._command = [str(part) for part in (login["command"], *(login.get("args") or ()))]
        self._name = f"the login program {self._command[0]} of the kubeconfig"
        self._hint = " ".join(str(login.get("installHint") or "").split())
        self._is_interactive = login.get("interactiveMode") != "Never" and os.isatty(0)
        spec = {
            "interactive": self._is_interactive,
            **({"cluster": cluster} if login.get("provideClusterInfo") else {}),
        }
        version = login.get("apiVersion", "client.authentication.k8s.io/v1")
        variables = login.get("env") or ()
        self._environment = {str(variable["name"]): str(variable.get("value") or "") for variable in variables}
        self._environment["KUBERNETES_EXEC_INFO"] = json.dumps(
            {"apiVersion": version, "kind": "ExecCredential", "spec": spec}, default=str
        )
        self._expires_at = self._refresh_at = self._ended_at = -math.inf
        self._failure: tuple[type[Misuse | Unavailable], str] = Unavailable, ""
        self._said = b""
        """The end of what the program has written to stderr."""
        self.abandon()

    def abandon(self) -> None:
        """Forget the parent's run in a forked child."""
        self._mutex = threading.RLock()
        self._done: threading.Event | None = None
        self._process: subprocess.Popen[bytes] | None = None

    def close(self) -> None:
        """End the current run."""
        if (process := self._process) is not None:
            process.kill()

    def refused(self) -> None:
        """Give up the credentials, unless they are new."""
        if monotonic() - self._ended_at >= REST_S:
            self._expires_at = self._refresh_at = -math.inf

    def wait(self, timeout_s: float) -> None:
        """Return when `credentials` are valid. Raises `Unavailable`, or `Misuse` if the program is not installed."""
        with self._mutex:
            done = self._done
            is_running = done is not None and not done.is_set()
            if not is_running and wall() >= self._refresh_at and monotonic() - self._ended_at >= REST_S:
                done = threading.Event()
                BackgroundThread(target=self._run, args=(done,), name="holdfast-login", daemon=True).start()
                self._done = done
        if wall() >= self._expires_at and done is not None and not done.wait(timeout_s):
            raise Unavailable(f"{self._name} has not finished yet: {self._words()}")
        if wall() >= self._expires_at:
            error_class, what = self._failure
            raise error_class(f"{self._name} {what}")

    def _run(self, done: threading.Event) -> None:
        try:
            self._ask()
        except FileNotFoundError:
            self._failure = Misuse, f"is not installed. {self._hint}".strip()
        except (OSError, ValueError) as error:
            self._failure = Unavailable, f"failed: {error}"
        finally:
            self._ended_at = monotonic()
            done.set()

    def _ask(self) -> None:
        self._said = b""
        self._process = process = subprocess.Popen(
            self._command,
            env={**os.environ, **self._environment},
            stdin=None if self._is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            bufsize=0,
        )
        showing = BackgroundThread(target=self._show, args=(process.stderr,), name="holdfast-login", daemon=True)
        process.stderr = None  # `communicate` must not read it too
        showing.start()
        with process:
            try:
                output = process.communicate(timeout=PROGRAM_S)[0]
            except subprocess.TimeoutExpired:
                process.kill()
                output = b""
        try:
            status = json.loads(output)["status"]
            certificate = status.get("clientCertificateData")
            found = ProgramCredentials(
                (status.get("token") or "").strip() if certificate else status["token"].strip(),
                f"{certificate}\n{status['clientKeyData']}" if certificate else "",
            )
            expires_at = time_of(status.get("expirationTimestamp"))
            now = wall()
        except ValueError, KeyError, TypeError, AttributeError:
            showing.join(REST_S)
            self._failure = (
                Unavailable,
                f"gave no credentials, and ended with code {process.returncode}: {self._words()}",
            )
            return
        # If credentials seem to be born expired, this machine's clock is ahead: they are used until they are refused.
        expires_at = expires_at if expires_at > now + REST_S else math.inf
        # Many programs return the same token until it expires.
        self._refresh_at = expires_at - EARLY_S if expires_at - EARLY_S > now else expires_at
        self.credentials = found
        self._expires_at = expires_at
        self._failure = Unavailable, "gave credentials that are no longer valid"

    def _show(self, errors: IO[bytes]) -> None:
        """Pass the program's prompts on to this process's stderr."""
        with errors:
            while data := errors.read(4096):
                self._said = (self._said + data)[-300:]
                with contextlib.suppress(OSError):
                    os.write(2, data)

    def _words(self) -> str:
        return " ".join(self._said.decode(errors="replace").split()) or "it has printed nothing"
