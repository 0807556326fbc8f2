"""DynamoDB as a store of documents: one table with one item for each document."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import Any
from zlib import crc32

from ....clock import monotonic, wall
from ....errors import Misuse, shown
from ....messages import get_logger
from ...common.facts import ServerAccess
from ..cleaning import keep_s
from ..names import LAYOUT_KEY
from ..store import Document, DocumentStore
from . import aws

log = get_logger("holdfast.dynamodb")

SLOTS = 8
"""The number of DynamoDB partitions over which holdfast spreads its data. One partition can handle
about 1000 writes a second.
"""

PAGE = 200
"""The maximum number of keys that one query reads from a DynamoDB partition."""

OPTIONS = ("endpoint", "profile", "create")

RIGHTS = "dynamodb:GetItem, PutItem, DeleteItem and Query on its table"

CREATION_RIGHTS = "dynamodb:CreateTable, DescribeTable and UpdateTimeToLive"

TABLE: dict[str, Any] = {
    "AttributeDefinitions": [
        {"AttributeName": "slot", "AttributeType": "N"},
        {"AttributeName": "name", "AttributeType": "S"},
    ],
    "KeySchema": [{"AttributeName": "slot", "KeyType": "HASH"}, {"AttributeName": "name", "KeyType": "RANGE"}],
    "BillingMode": "PAY_PER_REQUEST",
}

COMMAND = (
    "aws dynamodb create-table --table-name {} --billing-mode PAY_PER_REQUEST --attribute-definitions "
    "AttributeName=slot,AttributeType=N AttributeName=name,AttributeType=S --key-schema "
    "AttributeName=slot,KeyType=HASH AttributeName=name,KeyType=RANGE"
)

CREATION_S = 60.0
"""How long the creation of a table may take."""

_TABLE = re.compile(r"[A-Za-z0-9_.-]{3,255}")


class DynamoStore(DocumentStore):
    """A document store that keeps holdfast's data in one DynamoDB table.

    ``session`` is a `boto3.Session`, or a URL like ``dynamodb://eu-west-1/holdfast``. With ``create=True``, the table
    is created if it does not exist.
    """

    name = "dynamodb"
    most_bytes = 390_000  # DynamoDB limits an item to 400 KB, including the names of its attributes.

    def __init__(
        self,
        session: Any,
        table: str = "holdfast",
        *,
        region: str | None = None,
        endpoint: str | None = None,
        create: bool = False,
    ) -> None:
        settings = {"region": region or "", "endpoint": endpoint or ""}
        if isinstance(session, str):
            url, session = aws.parse(session, OPTIONS), None
            settings, table = {"region": url.server, **url.options}, url.path or "holdfast"
            create = url.choice("create", "false", "true") == "true"
            if not _TABLE.fullmatch(table):
                raise Misuse(f"{shown(table)} is not a valid DynamoDB table name: write dynamodb://REGION/TABLE")
        settings = {name: value for name, value in settings.items() if value}
        self.table = table
        self._creates = create
        self._clients = aws.AwsClients("dynamodb", session, settings)
        self._where = settings.get("endpoint") or f"DynamoDB in {settings.get('region', 'the default region')}"
        has_tls = not self._where.startswith("http://")
        self.access = ServerAccess((self._where,), True, has_tls, has_tls)

    @property
    def where(self) -> str:
        return self._where

    @property
    def identity(self) -> str:
        return f"dynamodb:{self._where}/{self.table}"

    def read(self, key: str, timeout_s: float) -> Document | None:
        found = self._call("get_item", timeout_s, Key=_key(key), ConsistentRead=True).get("Item")
        return None if found is None else Document(found["text"]["S"], found["version"]["S"])

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
        item = {**_key(key), "text": {"S": text}, "version": {"S": new}}
        if (kept_s := keep_s(key, text)) is not None:
            # The local clock is accurate enough for the expiry time, because AWS rejects requests from a machine whose
            # clock is off by more than a few minutes.
            item["expires"] = {"N": str(round(wall() + kept_s))}
        return new if self._change("put_item", version, timeout_s, Item=item) else None

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self._change("delete_item", version, timeout_s, Key=_key(key))

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        found: list[str] = []
        complete = "~"
        """`found` has every matching key up to this one. "~" sorts after all keys, so at first there is no limit. If
        DynamoDB returns only the first page of a query, the limit drops to that page's last key.
        """
        for slot in range(SLOTS):
            values = {":s": {"N": str(slot)}, ":a": {"S": max(prefix, after)}, ":b": {"S": f"{prefix}~"}}
            reply = self._call(
                "query",
                timeout_s,
                ConsistentRead=True,
                KeyConditionExpression="slot = :s AND #n BETWEEN :a AND :b",
                ProjectionExpression="#n",
                ExpressionAttributeNames={"#n": "name"},
                ExpressionAttributeValues=values,
                Limit=PAGE,
            )
            keys = [item["name"]["S"] for item in reply["Items"]]
            found += keys
            if "LastEvaluatedKey" in reply:
                complete = min(complete, reply["LastEvaluatedKey"]["name"]["S"])
        return sorted(key for key in found if after < key <= complete)

    def rough_time(self, timeout_s: float) -> float | None:
        return aws.time_of(self._call("get_item", timeout_s, Key=_key(LAYOUT_KEY)))

    # The following helpers send the requests to DynamoDB.

    def _change(self, method: str, version: Any, timeout_s: float, **arguments: Any) -> bool:
        """Write or delete a DynamoDB item only if it still has the given ``version``. Return False if it does not.

        ``method`` is the name of the boto3 method to call. ``version=None`` means that the item must not exist yet.
        """
        if version is None:
            condition: dict[str, Any] = {"ConditionExpression": "attribute_not_exists(slot)"}
        else:
            condition = {
                "ConditionExpression": "#v = :v",
                "ExpressionAttributeNames": {"#v": "version"},
                "ExpressionAttributeValues": {":v": {"S": version}},
            }
        try:
            self._call(method, timeout_s, writes=True, **arguments, **condition)
        except _ConditionFailedError:
            return False
        return True

    def _call(self, method: str, timeout_s: float, *, writes: bool = False, **arguments: Any) -> Any:
        until = monotonic() + timeout_s
        while True:
            try:
                return self._clients.call(method, until - monotonic(), TableName=self.table, **arguments)
            except aws.ERRORS as error:
                code = aws.code_of(error)
                if code in aws.CONDITION_FAILED:
                    raise _ConditionFailedError from None
                if code != "ResourceNotFoundException":
                    raise aws.converted(error, self._where, RIGHTS, writes) from error
                self._create()

    def _create(self) -> None:
        """Create the missing DynamoDB table and wait until it is usable. Raise `Misuse` unless the user has enabled
        this with ``create=true``.
        """
        if not self._creates:
            raise Misuse(
                f"{self._where} has no table {self.table}: add ?create=true to the URL, or run: "
                f"{COMMAND.format(self.table)}"
            )
        client = self._clients.get(CREATION_S)
        try:
            try:
                client.create_table(TableName=self.table, **TABLE)
            except aws.ERRORS as error:
                if aws.code_of(error) != "ResourceInUseException":
                    # Raise every error except "the table already exists", which means that another
                    # client has just created it.
                    raise
            attempts = {"Delay": 1, "MaxAttempts": round(CREATION_S)}
            client.get_waiter("table_exists").wait(TableName=self.table, WaiterConfig=attempts)
        except aws.ERRORS as error:
            raise aws.converted(error, self._where, CREATION_RIGHTS, writes=False) from error
        try:
            cleaning = {"Enabled": True, "AttributeName": "expires"}
            client.update_time_to_live(TableName=self.table, TimeToLiveSpecification=cleaning)
        except aws.ERRORS as error:  # another client enabled expiry first, or the server only emulates DynamoDB
            log.info(
                "could not enable automatic expiry (time to live) on the DynamoDB table, so unused items "
                "might pile up: %s",
                error,
            )

    def abandon(self) -> None:
        self._clients.forget()


class _ConditionFailedError(Exception):
    """Raised when a conditional write to DynamoDB fails because the item no longer has the expected version."""


def _key(key: str) -> dict[str, Any]:
    """Return the DynamoDB primary key of the item that stores the document ``key``."""
    return {"slot": {"N": str(crc32(key.encode()) % SLOTS)}, "name": {"S": key}}
