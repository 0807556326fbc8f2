"""Views of Django, as a user writes them. Type checkers find no error in them."""

# pyright: strict
# Django has no type annotations of its own.
# pyright: reportMissingTypeStubs=false

from typing import assert_type

from django.http import HttpRequest, HttpResponse

from holdfast.integrations.django import ahf, hf, lock_until_commit


class Invoice:
    id = 42

    @hf.lock("invoice:{self.id}")
    def pay(self, amount: int = 0) -> int:
        return amount

    @hf.rwlock("invoice", on_busy="skip").read()
    def show(self) -> str:
        return str(self.id)


def view(request: HttpRequest, pk: int) -> HttpResponse:
    with hf.lock(f"invoice:{pk}", timeout_s=3) as lease:
        return HttpResponse(b"%d" % lease.token)


async def async_view(request: HttpRequest, pk: int) -> HttpResponse:
    async with ahf.lock(f"invoice:{pk}") as lease:
        return HttpResponse(b"%d" % lease.token)


@lock_until_commit("invoice:{pk}", timeout_s=3)
def charge(pk: int) -> int:
    return pk


@lock_until_commit("invoice:{pk}", on_busy="skip")
def remind(pk: int) -> int:
    return pk


assert_type(charge(1), int)
assert_type(remind(1), int | None)
assert_type(Invoice().pay(amount=3), int)
assert_type(Invoice().show(), str | None)
