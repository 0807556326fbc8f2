"""The service as a task of Celery."""

import orders
from celery import Celery

app = Celery("orders")
app.task(name="serve")(orders.serve)
