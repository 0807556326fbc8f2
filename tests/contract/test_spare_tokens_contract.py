"""What every engine must do with shared claims."""

from holdfast.testing.contract.spare_tokens import *  # noqa: F403
