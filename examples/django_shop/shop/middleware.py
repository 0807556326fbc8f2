import logging
import math

from django.http import HttpResponse
from django.utils.deprecation import MiddlewareMixin

from holdfast import AcquireTimeout, TransientError

log = logging.getLogger(__name__)


class RetryLater(MiddlewareMixin):
    def process_exception(self, request, error):
        if not isinstance(error, TransientError):
            return None
        log.warning("%s was rolled back: %r", request.path, error)
        is_busy = isinstance(error, AcquireTimeout) and not error.held_back_s  # a recovery delay is an outage
        delay_s = getattr(error, "retry_after_s", 1)  # TooManyWaiters and RateLimited say when to return
        return HttpResponse(status=409 if is_busy else 503, headers={"Retry-After": math.ceil(delay_s)})
