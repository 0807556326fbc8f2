import os

from celery.schedules import crontab

SECRET_KEY = "only for this example"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"
USE_TZ = True

INSTALLED_APPS = ["holdfast.integrations.django", "shop"]
MIDDLEWARE = ["shop.middleware.RetryLater"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "ATOMIC_REQUESTS": True}}
# A waiting request keeps its connection. Without a limit, a burst leaves none for a task that holds the lock.
DATABASES["default"]["OPTIONS"] = {"pool": {"max_size": 10}}

REDIS_URL = os.environ.get("REDIS_URL", "redis://localhost")
HOLDFAST = {"URL": REDIS_URL, "NAMESPACE": "shop", "FAIL_FAST_S": 2}

CELERY_BROKER_URL = REDIS_URL
CELERY_BEAT_SCHEDULER = "holdfast"  # of all beats, only the elected one sends tasks
CELERY_BEAT_SCHEDULE = {"nightly": {"task": "shop.tasks.add_late_fees", "schedule": crontab(hour=3, minute=0)}}
