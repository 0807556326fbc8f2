import os

import dramatiq
import job
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import TimeLimit

dramatiq.set_broker(RedisBroker(url=os.environ["BROKER"], middleware=[TimeLimit(interval=100)]))
dramatiq.actor(job.run)
