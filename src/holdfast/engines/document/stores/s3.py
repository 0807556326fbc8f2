"""S3, or a compatible service, as a backend: one object for each document. Many such services have conditional writes
but no conditional deletions, so a deleted document is an empty object. HTTP puts an ETag in quotes, but older releases
of Ceph compare ``If-Match`` with the ETag without them, and so refuse each update. A client sends quotes until it has
seen the server do that: see `S3Store._replace`.

The URL is ``s3://bucket/folder``, and needs the extra ``s3``. The bucket must exist. Requests to S3 are slow, so it
suits a few locks that are held for a long time. The rules for [document stores](#document-stores) and
[DynamoDB's timeouts](#timeouts-on-dynamodb-and-s3) apply.

| option | default | meaning |
| --- | --- | --- |
| ``profile`` | as in boto3 | the profile in ``~/.aws`` |
| ``endpoint`` | as in boto3, such as ``AWS_ENDPOINT_URL`` | the URL of another server |
| ``region`` | as in boto3 | the bucket's region |
| ``folder`` | the URL's path | the folder, if its name needs percent-encoding |
| ``sse`` | the bucket's | the server-side encryption: ``AES256``, ``aws:kms`` or ``aws:kms:dsse`` |
| ``kms_key`` | the bucket's | the id or ARN of the KMS key; implies ``aws:kms`` |
| ``addressing`` | ``auto`` | ``path`` suits servers that have no host name for each bucket |

- Allow ``s3:GetObject`` and ``s3:PutObject`` on the folder, and ``s3:ListBucket`` on the bucket. A KMS key also needs
  ``kms:GenerateDataKey`` and ``kms:Decrypt``.
- Set ``sse`` or ``kms_key`` if the bucket's policy demands an encryption header.
- Turn versioning off. Otherwise every renewal adds a version.
- Unused locks are not deleted. Add a lifecycle rule that expires ``folder/queue.*`` after a few days. That time must be
  more than 20 times your longest ``ttl_s``.
- Replaced parts of cells remain as empty objects. Expire ``folder/part.*`` too, but only objects smaller than 1 byte.
- Directory buckets (S3 Express One Zone) are rejected, because they do not list objects in order.

Other servers must support ``If-Match`` and ``If-None-Match`` on writes. MinIO is tested, with
``?endpoint=http://127.0.0.1:9000&region=us-east-1&addressing=path``. Ceph and Cloudflare R2 document that support. R2
allows one write a second to each object, so its shortest lease is 10 s. Google Cloud Storage does not work.
If a client is cut off in the middle of a large write, MinIO blocks that object for 30 s.
"""

import base64
import hashlib
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any, override
from urllib.parse import quote

from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported, shown
from ..names import LAYOUT_KEY
from ..store import Document
from . import aws
from .server_store import ServerStore

OPTIONS = ("endpoint", "region", "profile", "addressing", "folder", "sse", "kms_key")

RIGHTS = (
    "s3:GetObject and s3:PutObject on its objects, and s3:ListBucket on the bucket; if the bucket's policy demands "
    "encryption, add ?sse=AES256 or ?kms_key=KEY to the URL"
)

ENCRYPTIONS = ("AES256", "aws:kms", "aws:kms:dsse")

MISSING = ("NoSuchKey", "404")

SLOW = ("r2.cloudflarestorage.com",)
"""The S3-compatible services that allow at most one write per second to each object."""

DIRECTORY_BUCKETS = ("--x-s3", "--xa-s3")
"""The endings that AWS reserves for the names of directory buckets and of their access points."""

EMPTY_KEPT = 4096
"""How many ETags of empty objects a client remembers."""

_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")


class S3Store(ServerStore):
    """A backend that keeps holdfast's data as objects in one bucket of S3 or of an S3-compatible service.

    ``session`` is a `boto3.Session`, or a URL like ``s3://bucket/folder?region=eu-west-1``. ``addressing`` is boto3's
    addressing style for the bucket: "path", "virtual" or "auto". ``sse`` and ``kms_key`` ask S3 for encryption.

    Raises `Unsupported` for a directory bucket (S3 Express One Zone).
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
        sse: str = "",
        kms_key: str = "",
    ) -> None:
        settings = {"region": region or "", "endpoint": endpoint or "", "addressing": addressing}
        if isinstance(session, str):
            url = aws.parse(session, OPTIONS)
            session = None
            bucket = url.server
            folder = url.literal_path("folder")
            settings = url.options
            sse = settings.get("sse", sse)
            kms_key = settings.get("kms_key", kms_key)
        if folder and "folder" not in settings and {"", ".", ".."} & set(folder.split("/")):
            raise Misuse(
                f"S3 takes the slashes and dots in the folder {shown(folder)} literally: leave out the needless ones, "
                f"or keep the locks that are there with s3://{bucket}?folder={quote(folder)}"
            )
        if not _BUCKET.fullmatch(bucket):
            raise Misuse(
                f"{shown(bucket)} is not a valid S3 bucket name; the URL must have the form s3://BUCKET/FOLDER"
            )
        if bucket.endswith(DIRECTORY_BUCKETS):
            raise Unsupported(
                f"{bucket} is a directory bucket (S3 Express One Zone), which does not list objects in order, as "
                "holdfast needs: use a general purpose bucket"
            )
        settings = {name: value for name, value in settings.items() if value}
        addressing = settings.get("addressing", "auto")
        if addressing not in ("auto", "path", "virtual"):
            raise Misuse(f"the URL option addressing= must be 'path', 'virtual' or 'auto', not {shown(addressing)}")
        encryptions = ENCRYPTIONS[1:] if kms_key else ENCRYPTIONS  # AES256 takes no key
        if sse and sse not in encryptions:
            raise Misuse(f"sse= must be {' or '.join(encryptions)} here, not {shown(sse)}")
        self._encryption = {"ServerSideEncryption": sse or "aws:kms"} if sse or kms_key else {}
        if kms_key:
            self._encryption["SSEKMSKeyId"] = kms_key
        self.bucket = bucket
        self._prefix = f"{folder or 'holdfast'}/"
        place = settings.get("endpoint", "S3")
        self._clients = aws.AwsClients("s3", session, settings, where=place, rights=RIGHTS, is_own=self._is_own)
        self._where = self._clients.where
        # `attach` compares identities, so they do not depend on boto3's settings, which may differ between machines.
        self._identity = f"s3:{place}/{self.bucket}/{self._prefix}"
        self.access = self._clients.access
        if self._clients.host.endswith(SLOW):
            self.write_every_s = 1.0
        self._has_ids = False
        self._takes_quotes: bool | None = None
        """Whether ``If-Match`` works with quotes. None until a write with that condition has succeeded."""
        self._empty: dict[str, str] = {}
        """The ETags of the empty objects that this client has read, by key."""

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        try:
            found = self._call("get_object", timeout_s, *MISSING, Key=self._prefix + key)
        except aws.RefusalError:
            self._empty.pop(key, None)
            return None
        if found["Body"]:
            return Document(found["Body"], found["ETag"])
        aws.check_whole(found, self._where)  # or the next write would replace a live document, by its ETag
        if len(self._empty) >= EMPTY_KEPT:
            self._empty.clear()
        self._empty[key] = found["ETag"]
        return None

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        """See `DocumentStore.write`.

        To create a deleted document again takes the ETag of its empty object. If this client has not read that, the
        write reports a conflict, after which the caller reads and retries.
        """
        if version is None:
            version = self._empty.pop(key, None)
        if version is None:
            return self._put(key, text, timeout_s, IfNoneMatch="*")
        return self._replace(key, text, version, timeout_s)

    def _replace(self, key: str, text: str, etag: str, timeout_s: float) -> str | None:
        """Replace an object if it has ``etag``, and learn from the first success whether the server takes quotes."""
        bare = etag.strip('"')
        takes_quotes = self._takes_quotes  # read once, since another thread may set it
        if takes_quotes is not None:
            return self._put(key, text, timeout_s, IfMatch=etag if takes_quotes else bare)
        if (new := self._put(key, text, timeout_s, IfMatch=etag)) is not None:
            self._takes_quotes = True
            return new
        # An unchanged ETag does not prove that the quotes are at fault: all empty objects have the same one, so the
        # document may have been created and deleted in between. A server that ignores a malformed condition would
        # then overwrite a holder's claim. So the condition is tried on a key that nobody uses first.
        if not self._has_etag(key, bare, timeout_s) or not self._enforces_bare(bare, timeout_s):
            return None
        if (new := self._put(key, text, timeout_s, IfMatch=bare)) is not None:
            self._takes_quotes = False
        return new

    def _has_etag(self, key: str, bare: str, timeout_s: float) -> bool:
        try:
            found = self._call("get_object", timeout_s, *MISSING, Key=self._prefix + key)
        except aws.RefusalError:
            return False
        return bool(found["ETag"].strip('"') == bare)

    def _enforces_bare(self, bare: str, timeout_s: float) -> bool:
        """Return whether an ETag without quotes keeps the server from writing an object that does not exist."""
        try:
            return self._put(f"probe.{os.urandom(6).hex()}", "", timeout_s, IfMatch=bare) is None
        except Unavailable, OutcomeUnknown:
            raise
        except HoldfastError:  # the server rejects the header as malformed
            return False

    def _put(self, key: str, text: str, timeout_s: float, **condition: str) -> str | None:
        """Write an object, and return its new ETag, or None if the condition has failed."""
        body = text.encode()
        # A bucket with Object Lock refuses objects without a checksum, and all compatible servers know MD5.
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        arguments = {"Key": self._prefix + key, "Body": body, "ContentMD5": checksum, **condition, **self._encryption}
        try:
            found = self._call("put_object", timeout_s, *MISSING, *aws.CONDITION_FAILED, **arguments)
        except aws.RefusalError:
            return None
        return str(found["ETag"])

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self.write(key, "", version, timeout_s) is not None

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        start = {"StartAfter": self._prefix + after}
        while True:
            found = self._call("list_objects_v2", timeout_s, Prefix=self._prefix + prefix, **start)
            keys = [item["Key"].removeprefix(self._prefix) for item in found.get("Contents", ()) if item["Size"]]
            if keys or not found["IsTruncated"]:
                return keys
            if (token := found.get("NextContinuationToken")) in (None, start.get("ContinuationToken")):
                raise Unavailable(f"{self._where} has cut a listing short, and does not say where it goes on")
            start = {"ContinuationToken": token}

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        try:
            return aws.time_of(self._call("get_object", timeout_s, *MISSING, Key=self._prefix + LAYOUT_KEY))
        except aws.RefusalError as missing:
            return aws.time_of(missing.reply)

    def _call(self, method: str, timeout_s: float, *expected: str, **arguments: Any) -> Any:
        codes = (*expected, "NoSuchBucket", "NotImplemented")
        try:
            return self._clients.call(method, timeout_s, codes, Bucket=self.bucket, **arguments)
        except aws.RefusalError as refusal:
            if refusal.code in expected:
                raise
            if refusal.code == "NoSuchBucket":
                raise Misuse(f"{self._where} has no bucket {self.bucket}: create it first") from None
            lacks = "conditional writes" + " or the encryption that was asked for" * bool(self._encryption)
            answer = refusal.reply["Error"].get("Message") or refusal.code
            raise Unsupported(
                f"{self._where} does not support {lacks}, so it cannot keep locks; it answered: {answer}"
            ) from None

    def _is_own(self, reply: Mapping[str, Any]) -> bool:
        """Return whether S3 sent a reply. A web server has ETags too, and not every compatible server has ids."""
        headers = aws.headers_of(reply)
        has_id = "x-amz-request-id" in headers
        if not has_id and (self._has_ids or "html" in headers.get("content-type", "")):
            return False
        self._has_ids |= has_id
        return "ETag" in reply or "IsTruncated" in reply

    @override
    def close(self) -> None:
        self._clients.close_idle()

    @override
    def abandon(self) -> None:
        self._clients.forget()
