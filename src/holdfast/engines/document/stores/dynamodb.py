"""DynamoDB as a backend: one table with one item for each document.

The URL is ``dynamodb://region/table``, and needs the extra ``dynamodb``. holdfast uses boto3's usual credentials. The
rules for [document stores](#document-stores) apply.

| option | default | meaning |
| --- | --- | --- |
| ``profile`` | as in boto3 | the profile in ``~/.aws`` |
| ``endpoint`` | as in boto3 | the URL of another server |
| ``create`` | ``false`` | ``true`` creates the table if it is missing |

- If the table is missing, the error shows a command that creates it. After that command, enable time to live on the
  attribute ``expires``.
- Allow ``dynamodb:GetItem``, ``PutItem``, ``DeleteItem`` and ``Query``. ``create=true`` also needs ``CreateTable``,
  ``DescribeTable`` and ``UpdateTimeToLive``.
- Always name the region. Otherwise machines with different default regions use different tables, and share no locks.
- Use a global table from only one region, unless it is strongly consistent. Two regions could grant the same lock.
- DynamoDB allows about 1,000 writes a second for each lock, and 8,000 for each table.

### Timeouts on DynamoDB and S3

- Waiters poll, so they get a lock up to 2 s after its release.
- boto3 waits at least 2 s for a reply. A call with a shorter ``timeout_s`` can take that long, and has no time to retry
  if its connection was dead.
- Each step of a TLS handshake must fit in one attempt, which is 2 s by default. If it does not, raise ``patience_s``.
- The first request for credentials has no timeout. If a later refresh hangs, calls use the old credentials for as long
  as boto3 allows.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, override
from zlib import crc32

from ...._util.clock import wall
from ...._util.messages import get_logger
from ....errors import Misuse, Unavailable, shown
from ..cleaning import keep_s
from ..names import LAYOUT_KEY
from ..store import Document, Throttled
from . import aws
from .server_store import ServerStore, version_of

log = get_logger("holdfast.dynamodb")

SLOTS = 8
"""Over how many of DynamoDB's partitions the documents are spread. Each takes about 1000 writes a second."""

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


class DynamoStore(ServerStore):
    """A backend that keeps holdfast's data in one DynamoDB table.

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
            url = aws.parse(session, OPTIONS)
            session = None
            settings = {"region": url.server, **url.options}
            table = url.path or "holdfast"
            create = url.choice("create", "false", "true") == "true"
            if not _TABLE.fullmatch(table):
                raise Misuse(f"{shown(table)} is not a valid DynamoDB table name: write dynamodb://REGION/TABLE")
        settings = {name: value for name, value in settings.items() if value}
        self.table = table
        self._creates = create
        place = settings.get("endpoint") or f"DynamoDB in {settings.get('region', 'the default region')}"
        self._clients = aws.AwsClients("dynamodb", session, settings, where=place, rights=RIGHTS, is_own=_is_own)
        self._where = self._clients.where
        # `attach` compares identities, so they do not depend on boto3's settings, which may differ between machines.
        self._identity = f"dynamodb:{place}/{self.table}"
        self.access = self._clients.access

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        reply = self._call("get_item", timeout_s, Key=_key(key), ConsistentRead=True)
        if (found := reply.get("Item")) is None:
            aws.check_whole(reply, self._where)
            return None
        return Document(found["text"]["S"], found["version"]["S"])

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        new = version_of(text)
        item = {**_key(key), "text": {"S": text}, "version": {"S": new}}
        if (kept_s := keep_s(key, text)) is not None:
            # The local clock will do, since AWS refuses a client whose clock is off by more than a few minutes.
            item["expires"] = {"N": str(round(wall() + kept_s))}
        return new if self._change("put_item", version, timeout_s, Item=item) else None

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self._change("delete_item", version, timeout_s, Key=_key(key))

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        found: list[str] = []
        complete = "~"  # `found` has every key up to this one, which at first sorts after all keys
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
            if "Items" not in reply:
                raise Unavailable(f"the reply of {self._where} was cut short")
            found += [item["name"]["S"] for item in reply["Items"]]
            if "LastEvaluatedKey" in reply:
                complete = min(complete, reply["LastEvaluatedKey"]["name"]["S"])
        return sorted(key for key in found if after < key <= complete)

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        return aws.time_of(self._call("get_item", timeout_s, Key=_key(LAYOUT_KEY)))

    def _change(self, method: str, version: Any, timeout_s: float, **arguments: Any) -> bool:
        """Write or delete an item if it has ``version``, and return whether it had."""
        if version is None:
            condition: dict[str, Any] = {"ConditionExpression": "attribute_not_exists(slot)"}
        else:
            condition = {
                "ConditionExpression": "#v = :v",
                "ExpressionAttributeNames": {"#v": "version"},
                "ExpressionAttributeValues": {":v": {"S": version}},
            }
        try:
            self._call(method, timeout_s, *aws.CONDITION_FAILED, **arguments, **condition)
        except aws.RefusalError:
            return False
        return True

    def _call(self, method: str, timeout_s: float, *expected: str, **arguments: Any) -> Any:
        arguments |= {"TableName": self.table, "ReturnConsumedCapacity": "TOTAL"}
        for is_created in (False, True):
            try:
                return self._clients.call(method, timeout_s, (*expected, "ResourceNotFoundException"), **arguments)
            except aws.RefusalError as refusal:
                if refusal.code in expected:
                    raise
            if not is_created:
                self._create()
        raise Throttled(f"{self._where} does not show the new table {self.table} yet")

    def _create(self) -> None:
        """Create the table and wait until it is usable, or raise `Misuse` if that was not asked for."""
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
                if aws.code_of(error) != "ResourceInUseException":  # another client was first
                    raise
            attempts = {"Delay": 1, "MaxAttempts": round(CREATION_S)}
            client.get_waiter("table_exists").wait(TableName=self.table, WaiterConfig=attempts)
        except aws.ERRORS as error:
            raise self._clients.converted(error, CREATION_RIGHTS, writes=False) from error
        try:
            cleaning = {"Enabled": True, "AttributeName": "expires"}
            client.update_time_to_live(TableName=self.table, TimeToLiveSpecification=cleaning)
        except aws.ERRORS as error:  # another client enabled expiry first, or the server only emulates DynamoDB
            log.info(
                "could not enable automatic expiry (time to live) on the DynamoDB table, so unused items "
                "might pile up: %s",
                error,
            )

    @override
    def close(self) -> None:
        self._clients.close_idle()

    @override
    def abandon(self) -> None:
        self._clients.forget()


def _is_own(reply: Mapping[str, Any]) -> bool:
    """Return whether DynamoDB sent a reply. boto3 takes any status 200 for a write that is done, or a missing item."""
    return "ConsumedCapacity" in reply or "x-amz-json" in aws.headers_of(reply).get("content-type", "")


def _key(key: str) -> dict[str, Any]:
    return {"slot": {"N": str(crc32(key.encode()) % SLOTS)}, "name": {"S": key}}
