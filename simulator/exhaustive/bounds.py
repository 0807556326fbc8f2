"""The searches that the tests make. Each is complete within its own bound, and they differ in what they spend it on.

At each point, any message may arrive, any holder may release, and another client may begin. Time passes in *steps* of a
third of the TTL. After the last step, no fault begins, the holders release, and all finish. A *prompt* client has no
faults. Each of these is one fault:

- A signal is lost, a request is refused, or a call fails without its reply; its request may still arrive at any later
  time.
- A message is delayed, or an application or its background tasks stall, for any number of steps.
- The engine evicts a claim, a call is cancelled where it waits, or the client is closed.

One client is enough to find a second holder, because its belief is compared with the engine.
"""

from .parts import Program
from .search import Bound

ANY = "lose delay stall evict interrupt close close_beside"

PLAIN, ATTACH, UNRENEWED = Program(), Program("attach"), Program(renew=False)
PROMPT, PROMPT_ATTACH = Program(is_prompt=True), Program("attach", is_prompt=True)
PAIR, TRIO, STICKY_PAIR = Program(callers=2), Program(callers=3), Program(callers=2, sticky=True)

QUICK = {
    "holder": Bound((PLAIN,), steps=3, faults=1, kinds=ANY),
    "waiter": Bound((PROMPT, PLAIN), steps=1, faults=1, kinds="lose delay evict"),
    "two": Bound((PLAIN, PLAIN), steps=0, faults=1, kinds="lose interrupt", free="fork"),
    "three": Bound((PLAIN, PLAIN, PLAIN), steps=0, faults=0),
    "extend": Bound((UNRENEWED,), steps=2, faults=1, kinds="delay", free="extend"),
    "attach": Bound((PROMPT, PROMPT_ATTACH, PROMPT_ATTACH), steps=1, faults=0, free="detach"),
    "cohort": Bound((PAIR,), steps=0, faults=1, kinds="interrupt close_beside"),
    "sticky": Bound((STICKY_PAIR,), steps=0, faults=1, kinds="interrupt"),
}

DEEP = {
    "holder": Bound((PLAIN,), steps=3, faults=2, kinds=ANY),
    "rival": Bound((PLAIN, PROMPT), steps=3, faults=1, kinds="delay"),
    "waiter": Bound((PROMPT, PLAIN), steps=3, faults=1, kinds="lose delay evict"),
    "timeout": Bound((PROMPT, Program(timeout_s=1.0)), steps=1, faults=1, kinds=ANY),
    "two": Bound((PLAIN, PLAIN), steps=1, faults=1),
    "three": Bound((PROMPT, PLAIN, PROMPT), steps=1, faults=1),
    "extend": Bound((Program("try_acquire", max_hold_s=2.0),), steps=2, faults=1, kinds=ANY, free="extend fork"),
    "detach": Bound((PLAIN, PROMPT_ATTACH), steps=1, faults=1, kinds=ANY, free="detach"),
    "attach": Bound((PROMPT, ATTACH), steps=0, faults=1, kinds=ANY, free="detach"),
    "cohort": Bound((PAIR._replace(come_together=False),), steps=0, faults=1, kinds="interrupt evict close_beside"),
    "late heir": Bound((PAIR,), steps=1, faults=0),
    "long cohort": Bound((TRIO,), steps=0, faults=2, kinds="interrupt"),
    "place": Bound((PROMPT, PAIR), steps=0, faults=2, kinds="interrupt"),
    "sticky": Bound((STICKY_PAIR, PROMPT), steps=0, faults=1, kinds="interrupt"),
}
