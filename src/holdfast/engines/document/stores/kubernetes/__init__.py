"""The Kubernetes engine, which stores each lock or value as JSON in a Kubernetes Lease object."""

from .store import KubernetesStore as KubernetesStore
