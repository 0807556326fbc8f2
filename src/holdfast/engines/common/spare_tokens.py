"""Counts the spare tokens of a `SharedClaim`: the unused numbers between the previous claim's token and its own."""

from collections.abc import Callable

from ...contract import MOST_SPARE_TOKENS
from ...model import ClaimStatus

TOKEN_BEFORE = " >"
"""In the reply of a server's script, this stands between a claim's status and the last token before the request."""

_TOKEN_BEFORE = TOKEN_BEFORE.encode()


def with_spare_tokens(status: ClaimStatus, token_before: int) -> ClaimStatus:
    """Return ``status`` with its spare tokens. No claim that entered before this request is above ``token_before``.

    So a repeated enter gets none, and neither does a reply without a token.
    """
    spare = min(status.token - token_before - 1, MOST_SPARE_TOKENS)
    return status._replace(spare=spare) if spare > 0 else status


def parse_shared(parse: Callable[[bytes], ClaimStatus], reply: bytes) -> ClaimStatus:
    """Parse a reply that may end with `TOKEN_BEFORE` and a token. ``parse`` reads what comes before that."""
    plain_reply, _, token_before = reply.partition(_TOKEN_BEFORE)
    status = parse(plain_reply)
    return with_spare_tokens(status, int(token_before)) if token_before else status
