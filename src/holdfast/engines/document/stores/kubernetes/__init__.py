"""The backend on the Leases of Kubernetes."""

from .store import KubernetesStore as KubernetesStore
