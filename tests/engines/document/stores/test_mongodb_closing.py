"""A call's thread may outlive its caller, and then the store."""

from unittest import mock

import pytest

from holdfast.engines.document.stores import mongodb
from holdfast.errors import Unavailable


def test_only_a_new_call_reopens_a_closed_store() -> None:
    store = mongodb.MongoStore("mongodb://127.0.0.1:1/d")
    with mock.patch("pymongo.MongoClient") as new_client:
        interrupted = mock.Mock(side_effect=KeyboardInterrupt)
        with mock.patch.object(mongodb, "in_own_thread", interrupted), pytest.raises(KeyboardInterrupt):
            store.read("k", 30)
        store.close()
        rest_of_call = interrupted.call_args.args[0]
        with pytest.raises(Unavailable, match="were closed"):
            rest_of_call()
        new_client.assert_not_called()
        store.read("k", 30)
        new_client.assert_called_once()
