"""Dummy AWS credentials for the local test servers that stand in for DynamoDB and S3."""

import contextlib
import os
from collections.abc import Generator

ACCESS_KEY = "a-key-for-tests"
SECRET_KEY = "a-secret-for-tests"

ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}
"""The settings with which boto3 uses these keys, and looks for credentials nowhere else."""


@contextlib.contextmanager
def local_credentials() -> Generator[None]:
    """Replace the ``AWS_*`` environment variables with credentials for the local test servers, and restore them at the
    end of the ``with`` block. Child processes inherit the change.
    """
    before = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("AWS_")}
    os.environ.update(ENVIRONMENT)
    try:
        yield
    finally:
        for name in ENVIRONMENT:
            os.environ.pop(name, None)
        os.environ.update(before)
