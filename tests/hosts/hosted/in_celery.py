import os

import job
from celery import Celery, signals

from holdfast.integrations.celery import current_lease, locked

app = Celery("hosted", broker=os.environ["BROKER"])
app.conf.worker_prefetch_multiplier = 1


@app.task(name="run")
def run(name, lock, ttl_s):
    with job.noting_the_end(name):
        locked(job.hf, lock, on_busy="wait", ttl_s=ttl_s)(lambda: job.work(name, current_lease()))()


@app.task(name="keep")
def keep(name, lock, ttl_s):
    with job.noting_the_end(name), job.hf.lock(lock, ttl_s=ttl_s, sticky=True):
        pass


@signals.worker_process_shutdown.connect
def say_goodbye(**_):
    with job.noting_the_end(f"goodbye-{os.getpid()}"), job.hf.lock("goodbye"):
        pass
