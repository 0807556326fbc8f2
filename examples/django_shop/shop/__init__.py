from .celery import app as celery_app  # so that @shared_task uses this application in Django's processes too

__all__ = ["celery_app"]
