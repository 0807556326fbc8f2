"""A server that speaks the protocol of S3: MinIO."""

import http.client
import itertools
from pathlib import Path
from typing import override

from .aws import ACCESS_KEY, SECRET_KEY
from .server import ServerProcess, find_program, free_port


class S3Server(ServerProcess):
    """A MinIO server for tests, with one bucket. Its only user has the given access key and secret key."""

    bucket = "locks"

    def __init__(self, folder: Path, access_key: str = ACCESS_KEY, secret_key: str = SECRET_KEY) -> None:
        super().__init__(folder)
        self._keys = access_key, secret_key
        self._numbers = itertools.count()
        (folder / "data" / self.bucket).mkdir(parents=True)

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def new_url(self) -> str:
        """Return an ``s3://`` URL for a new, unused folder (key prefix) in this test server's bucket."""
        return f"s3://{self.bucket}/{next(self._numbers)}?endpoint={self.endpoint}&region=us-east-1&addressing=path"

    @override
    def argv(self) -> list[str]:
        program = find_program("s3", "minio", package="minio-server of conda-forge")
        addresses = ["--address", f"127.0.0.1:{self.port}", "--console-address", f"127.0.0.1:{free_port()}"]
        return [program, "server", str(self.folder / "data"), *addresses]

    @override
    def environment(self) -> dict[str, str]:
        user, password = self._keys
        settings = {"MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password}
        quiet = {"MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_BROWSER": "off"}
        return settings | quiet

    @override
    def answers(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            connection.request("GET", "/minio/health/ready")
            return connection.getresponse().status == 200
        except http.client.HTTPException:
            return False
        finally:
            connection.close()
