"""A soak test: repeat lock operations on each engine, and fail if memory or other resources leak.

`make soak` runs it. The package has these modules:

- `work` defines the workloads.
- `client` runs a workload in a child process.
- `sites` starts the engines and measures what they store.
- `limits` says how much each resource may grow, and why.
- `measure` compares resource usage early and late in a run.
- `page` formats the results.
"""
