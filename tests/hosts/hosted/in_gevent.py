"""A configuration file for gunicorn."""

from gevent import monkey

monkey.patch_all()
