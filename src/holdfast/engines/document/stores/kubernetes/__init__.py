"""The backend on the Leases of Kubernetes.

In a pod, ``kubernetes://`` stores locks as Lease objects in the pod's namespace, and ``kubernetes:///namespace`` in
another namespace. Outside a pod, holdfast uses your kubeconfig, and ``kubernetes://context/namespace`` selects a
context. Write ``%2F`` for a slash in its name. You need the extra ``kubernetes``. The rules for
[document stores](#document-stores) apply.

| option | default | meaning |
| --- | --- | --- |
| ``kubeconfig`` | ``$KUBECONFIG``, or ``~/.kube/config`` | the file with the cluster's configuration |
| ``lease`` | none | the elections that are [shared with client-go](#elections-with-client-go), separated by commas |

- The service account needs the verbs ``get``, ``create``, ``update``, ``watch``, ``delete`` and ``list`` on ``leases``
  in the API group ``coordination.k8s.io``.
- Keep only a few dozen locks here, and none that changes hands many times a second. The whole cluster depends on the
  API server, which sends each change to every waiter.
- One Lease has room for about 600 waiters, or for [a small cell](limits.md#cells).
- ``kubectl get leases`` shows the holders. Deleting a Lease releases its lock by force.
- A kubeconfig may use certificates, tokens, impersonation (``as``) and ``exec``, but not ``auth-provider`` or SOCKS.
  For a proxy, use ``proxy-url``, because ``HTTPS_PROXY`` is ignored. If the login needs a browser, run kubectl first.
- If you pass an ``ApiClient``, holdfast's timeouts do not cover the renewal of its token.

### Elections with client-go

With ``kubernetes://?lease=shop``, the election ``shop`` uses the Lease ``shop`` and follows the rules of client-go, as
controller-runtime does. A rolling update can then replace a Go program with a holdfast program, or the other way round,
with one leader at a time.

- A client-go leader has the id ``rival`` and the token 1, which is useless for fencing. You cannot ask it to hand over.
- Keep ``ttl_s`` within the other program's ``LeaseDuration``, because older releases of client-go wait only that long.
- Stop all holdfast candidates before you add the option. Otherwise candidates with the option wait until the others are
  gone. From then on, candidates without the option are refused.
- To remove the option, or if a leader without the option was killed, stop all candidates and delete the Lease
  ``holdfast.queue.*.election-shop.*``.
"""

from .store import KubernetesStore as KubernetesStore
