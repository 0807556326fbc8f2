"""Stores holdfast's locks and values in S3 or an S3-compatible service, as one JSON document per object.

Many such services support conditional writes (If-Match), but not conditional deletes. So a document is deleted by
overwriting it with an empty object. Reads treat an empty object as a missing document.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

from ....errors import Misuse, Unsupported, shown
from ...common.facts import ServerAccess
from ..names import LAYOUT_KEY
from ..store import Document, DocumentStore, Throttled
from . import aws

OPTIONS = ("endpoint", "region", "profile", "addressing", "folder")

RIGHTS = "s3:GetObject and s3:PutObject on its objects, and s3:ListBucket on the bucket"

SLOW = ("r2.cloudflarestorage.com",)
"""The S3-compatible services that allow at most one write per second to each object."""

EMPTY_KEPT = 4096
"""The maximum number of cached ETags of empty S3 objects. An empty object stands for deleted data, and its ETag
is needed to overwrite it.
"""

_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")


class S3Store(DocumentStore):
    """A document store that keeps holdfast's data as objects in one bucket of S3 or of an S3-compatible service.

    ``session`` is a `boto3.Session`, or a URL like ``s3://bucket/folder?region=eu-west-1``. ``addressing`` is boto3's
    addressing style for the bucket: "path", "virtual" or "auto".
    """

    name = "s3"

    def __init__(
        self,
        session: Any,
        bucket: str = "",
        folder: str = "holdfast",
        *,
        region: str | None = None,
        endpoint: str | None = None,
        addressing: str = "auto",
    ) -> None:
        settings = {"region": region or "", "endpoint": endpoint or "", "addressing": addressing}
        if isinstance(session, str):
            url, session = aws.parse(session, OPTIONS), None
            bucket, folder, settings = url.server, url.literal_path("folder"), url.options
        if folder and "folder" not in settings and {"", ".", ".."} & set(folder.split("/")):
            raise Misuse(
                f"S3 takes the slashes and dots in the folder {shown(folder)} literally: leave out the needless ones, "
                f"or keep the locks that are there with s3://{bucket}?folder={quote(folder)}"
            )
        if not _BUCKET.fullmatch(bucket):
            raise Misuse(
                f"{shown(bucket)} is not a valid S3 bucket name; the URL must have the form s3://BUCKET/FOLDER"
            )
        settings = {name: value for name, value in settings.items() if value}
        addressing = settings.pop("addressing", "auto")
        if addressing not in ("auto", "path", "virtual"):
            raise Misuse(f"the URL option addressing= must be 'path', 'virtual' or 'auto', not {shown(addressing)}")
        self.bucket = bucket
        self._prefix = f"{folder or 'holdfast'}/"
        self._clients = aws.AwsClients("s3", session, settings, {"addressing_style": addressing})
        self._where = settings.get("endpoint", "S3")
        if self._where.rstrip("/").endswith(SLOW):
            self.write_every_s = 1.0
        has_tls = not self._where.startswith("http://")
        self.access = ServerAccess((self._where,), True, has_tls, has_tls)
        self._empty: dict[str, str] = {}
        """The ETag of each empty S3 object that this client has read, by key. An empty object stands for deleted data,
        and its ETag is needed to overwrite it.
        """

    @property
    def where(self) -> str:
        return self._where

    @property
    def identity(self) -> str:
        return f"s3:{self._where}/{self.bucket}/{self._prefix}"

    def read(self, key: str, timeout_s: float) -> Document | None:
        try:
            found = self._call("get_object", timeout_s, Key=self._prefix + key)
            text = found["Body"].read().decode()
        except _NoObjectError:
            self._empty.pop(key, None)
            return None
        except aws.ERRORS as error:  # the connection broke in the middle of the reply
            raise aws.converted(error, self._where, RIGHTS, writes=False) from error
        if text:
            return Document(text, found["ETag"])
        if len(self._empty) >= EMPTY_KEPT:
            self._empty.clear()
        self._empty[key] = found["ETag"]
        return None

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Write a document to S3 if it still has the given ``version``. See `DocumentStore.write`.

        A deleted document remains in S3 as an empty object. Creating it again means overwriting that object, which
        requires its ETag. If this client has not read the ETag yet, the write reports a conflict. The caller then reads
        and retries, as after any conflict.
        """
        if version is None:
            version = self._empty.pop(key, None)
        condition = {"IfNoneMatch": "*"} if version is None else {"IfMatch": version}
        body = text.encode()
        # A bucket with Object Lock refuses objects without a checksum. Use MD5, because all
        # S3-compatible services support it.
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        try:
            found = self._call(
                "put_object",
                timeout_s,
                writes=True,
                Key=self._prefix + key,
                Body=body,
                ContentMD5=checksum,
                **condition,
            )
        except (_ConditionFailedError, _NoObjectError):
            return None
        return found["ETag"]

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self.write(key, "", version, timeout_s) is not None

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        start = self._prefix + after
        while True:
            found = self._call("list_objects_v2", timeout_s, Prefix=self._prefix + prefix, StartAfter=start)
            objects = found.get("Contents", [])
            keys = [one["Key"].removeprefix(self._prefix) for one in objects if one["Size"]]
            if keys or not found.get("IsTruncated"):
                return keys
            start = objects[-1]["Key"]

    def rough_time(self, timeout_s: float) -> float | None:
        try:
            reply = self._call("get_object", timeout_s, Key=self._prefix + LAYOUT_KEY)
            reply["Body"].read()  # so that the connection can be used again
        except _NoObjectError as missing:
            (reply,) = missing.args
        except aws.ERRORS as error:
            raise aws.converted(error, self._where, RIGHTS, writes=False) from error
        return aws.time_of(reply)

    def _call(self, method: str, timeout_s: float, *, writes: bool = False, **arguments: Any) -> Any:
        try:
            return self._clients.call(method, timeout_s, Bucket=self.bucket, **arguments)
        except aws.ERRORS as error:
            code = aws.code_of(error)
            if code in aws.CONDITION_FAILED:
                raise _ConditionFailedError from None
            if code in ("NoSuchKey", "404"):
                raise _NoObjectError(getattr(error, "response", {})) from None
            if code == "ConditionalRequestConflict":  # another request for this object was being executed
                raise Throttled(f"{self._where}: {error}", 0.05) from None
            if code == "NoSuchBucket":
                raise Misuse(f"{self._where} has no bucket {self.bucket}: create it first") from None
            if code == "NotImplemented":
                raise Unsupported(
                    f"{self._where} does not support conditional writes, so it cannot keep locks"
                ) from None
            raise aws.converted(error, self._where, RIGHTS, writes) from error

    def abandon(self) -> None:
        self._clients.forget()


class _ConditionFailedError(Exception):
    """Raised if S3 rejects a conditional write because the object no longer has the expected version."""


class _NoObjectError(Exception):
    """Raised when the requested object does not exist in the S3 bucket. Its argument is the reply."""
