"""The logic of the command `holdfast choose`, which recommends a lock engine or a consistent-hashing algorithm. The
recommendation is based on the user's answers to some questions, and on benchmark results.

Modules for choosing a lock engine:

- `lock_questions` has the questions for the user.
- `deployments` describes the server setups that can be recommended.
- `lock_figures` has their benchmark results.
- `locks` recommends one of them, and `locking_modes` recommends how to acquire the lock.
- `measure_locks` and `takeover` run new benchmarks.

Modules for choosing a hashing algorithm:

- `algorithms` describes the algorithms, and `rings` recommends one of them.
- `measure_rings` runs new benchmarks.

Modules for both purposes:

- `question` defines what a question consists of.
- `choice` ranks the candidates.
- `shipped` loads the benchmark results that come with holdfast.
"""
