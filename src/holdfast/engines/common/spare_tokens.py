"""Counts the spare tokens of a `SharedClaim`: the unused numbers between the previous claim's token and its own."""

from __future__ import annotations

from ...contract import MOST_SPARE_TOKENS
from ...model import ClaimStatus


def with_spare_tokens(status: ClaimStatus, token_before: int) -> ClaimStatus:
    """Return ``status`` with its spare tokens. No claim that entered before this request is above ``token_before``.

    So a repeated enter gets none, and neither does a reply without a token.
    """
    spare = min(status.token - token_before - 1, MOST_SPARE_TOKENS)
    return status._replace(spare=spare) if spare > 0 else status
