"""A group that has lost all members stays in view, unless that is its normal end."""

from holdfast._commands.status.follow import StatusFollower
from holdfast._runtime.threads import drive
from holdfast.testing.threads import FakeClient


def test_a_job_whose_items_are_all_added_leaves_no_empty_group(hf: FakeClient) -> None:
    follower = StatusFollower(hf.session)

    def groups() -> list[str]:
        drive(follower.look())
        assert follower.view is not None
        return [group.name for group in follower.view.groups]

    with hf.group("workers").join(), hf.group("each:publishing:thumbnails").join():
        assert groups() == ["each:publishing:thumbnails", "workers"]
    assert groups() == ["workers"]
