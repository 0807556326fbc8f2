import os

import in_asgi
import job
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from holdfast.integrations import django as ours

os.environ["DJANGO_SETTINGS_MODULE"] = "django_settings"
asgi, wsgi = get_asgi_application(), get_wsgi_application()


def blocking_view(request):
    name, lock, ttl_s = (request.GET[key] for key in ("name", "lock", "ttl_s"))
    with job.noting_the_end(name), ours.lock_until_commit(lock, ttl_s=float(ttl_s)) as lease:
        job.work(name, lease, ours.hf)
    return HttpResponse()


@transaction.non_atomic_requests
async def async_view(request):
    await in_asgi.run(ours.ahf, **request.GET.dict())
    return HttpResponse()


urlpatterns = [path("blocking", blocking_view), path("async", async_view)]
