"""The first process in the rig's namespaces. It starts the servers, and runs the cases side by side.

Its input has one line with the plan. Each case leaves a folder with its verdict. The end of the input ends the rig.

The rig has network, mount and PID namespaces of its own, with no route out. It changes neither the machine's network
nor its resolver, and no process outlives it. Each client runs on a *host*: a further network namespace, with its own
packet filters and answers from the name server. So 40 cases run side by side on the same servers, with leases of the
default length.
"""

import contextlib
import json
import os
import shutil
import sys
import traceback
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from holdfast.lab.servers import NotInstalled, aws
from holdfast.lab.servers.postgres import forget_template
from tests.network.deployments import DEPLOYMENTS, Urls
from tests.network.faults import AMPLE_S, CASES, Case, connected
from tests.network.hosts import Network, cover
from tests.network.scene import LagMonitor, Scene
from tests.network.tls import Tls

AT_ONCE = 40


class Rig:
    def __init__(self, folder: Path, outside: list[str]) -> None:
        self.folder = folder
        self.network = Network(folder, outside)
        # Programs write their logs to memory, since a busy disk would stall them.
        self.running = folder / "running"
        self.running.mkdir()
        cover(self.running)
        self.tls = Tls(folder)
        self.lag_monitor = LagMonitor()
        self.servers = contextlib.ExitStack()

    def deploy(self, engine: str) -> Urls:
        folder = self.folder / engine
        folder.mkdir()
        urls = self.servers.enter_context(contextlib.contextmanager(DEPLOYMENTS[engine])(folder, self.tls))
        # The first client creates tables, which is no part of any case.
        self.play(Case(lambda scene: connected(scene, patience_s=AMPLE_S), engine, "sync"), urls, folder)
        return urls

    def play(self, case: Case, urls: Urls, folder: Path) -> None:
        scene = Scene(
            case.engine, case.api, urls, folder=folder, network=self.network, lag_monitor=self.lag_monitor, tls=self.tls
        )
        with scene.stack:
            case.fault(scene)
            scene.check_that_nothing_froze()

    def judge(self, name: str, deployment: Future[Urls]) -> None:
        folder = self.running / name
        folder.mkdir()
        try:
            self.play(CASES[name], deployment.result(), folder)
            verdict = ["passed", ""]
        except NotInstalled as missing:
            verdict = ["skipped", f"{missing} (make servers)"]
        except Exception as error:
            verdict = ["failed", f"{error}\n\n{traceback.format_exc()}"]
        (folder / "draft").write_text(json.dumps(verdict))
        kept = shutil.copytree(folder, self.folder / name)
        (kept / "draft").rename(kept / "verdict")


def main() -> None:
    plan = json.loads(sys.stdin.readline())
    rig = Rig(Path(plan["folder"]), plan["outside"])
    with rig.servers, aws.local_credentials():
        os.environ["AWS_CA_BUNDLE"] = str(rig.tls.certificate)
        engines = {CASES[name].engine for name in plan["cases"]}
        with ThreadPoolExecutor(3) as starters:
            deployments = {engine: starters.submit(rig.deploy, engine) for engine in engines}
        players = ThreadPoolExecutor(AT_ONCE)
        for name in plan["cases"]:
            players.submit(rig.judge, name, deployments[CASES[name].engine])
        sys.stdin.read()
        players.shutdown(wait=False, cancel_futures=True)
    forget_template()
    os._exit(0)  # without waiting for the cases of an interrupted run


if __name__ == "__main__":
    main()
