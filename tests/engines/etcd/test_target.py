"""The TLS settings of an etcd URL."""

import subprocess
from pathlib import Path

from holdfast.engines.etcd.target import target_at


def new_certificate(folder: Path, name: str) -> None:
    make = f"openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN={name} -keyout key.new -out cert.new"
    subprocess.run(make.split(), cwd=folder, check=True, capture_output=True)


def test_new_connections_use_certificates_that_were_renewed_on_disk(tmp_path: Path) -> None:
    key, cert = tmp_path / "key.pem", tmp_path / "cert.pem"
    new_certificate(tmp_path, "old")
    (tmp_path / "key.new").rename(key)
    (tmp_path / "cert.new").rename(cert)
    tls = target_at(f"etcds://a?ca={cert}&cert={cert}&key={key}").tls
    assert tls is not None

    def issuer() -> object:
        return tls.context().get_ca_certs()[0]["issuer"]

    old = issuer()
    assert tls.context() is tls.context()
    new_certificate(tmp_path, "new")
    (tmp_path / "cert.new").rename(cert)  # The key that belongs to it is not there yet.
    assert issuer() == old
    (tmp_path / "key.new").rename(key)
    assert issuer() != old
