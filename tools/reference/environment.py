"""The text of the page on environment variables. A test compares its names with those in the source."""

READ = {
    "`HOLDFAST_URL`": "the engine's [URL](urls.md), for `connect()` and the command",
    "`HOLDFAST_ALLOW_EVICTION`": "`1` accepts [a Redis that may evict keys](urls.md#redis-memory-and-eviction)",
    "`HOLDFAST_FAIL_FAST_S`": "the circuit breaker's `fail_fast_s`; a command with `--patience` ignores it",
    "`HOLDFAST_HANDLE_SIGTERM`": "`1` installs a handler for SIGTERM, like `handle_sigterm=True`",
    "`HOLDFAST_LIVENESS_DIR`": "a local folder for freeing the locks of crashed processes, like `liveness_dir`",
    "`HOLDFAST_RECOVERY_S`": "the default for the URL option [`recovery_s`](urls.md#common-options)",
    "`HOLDFAST_NAMESPACE`": "the command's `--namespace`; if it is set, `connect()` requires `namespace=`",
    "`HOLDFAST_PATIENCE`": "the command's `--patience`; a Python client without `patience_s` only warns about it",
    "`HOLDFAST_CONSOLE_TOKEN`": "the access token for `holdfast console`",
    "`HOLDFAST_REDIS_PROGRAMS`, `HOLDFAST_ZOOKEEPER_PROGRAMS` and so on": (
        "the folder in which `holdfast.lab.servers` finds that server's programs"
    ),
    "`HOLDFAST_REDIS_LOCK_LAYOUT`": "has no effect; unset it in processes of 0.6.1 before you upgrade",
}

SET = {
    "`HOLDFAST_TOKEN`": "the fencing token, under `run`, `lead` and `each`",
    "`HOLDFAST_NAME`": "the name that you gave to `run` or `lead`",
    "`HOLDFAST_JOB`": "the name that you gave to `each`",
    "`HOLDFAST_PERIOD`": "the start of the period in ISO 8601, under `run --once-per`",
    "`HOLDFAST_READY_FD`": "the file descriptor on which the program reports that it is ready, under `lead`",
    "`HOLDFAST_MARKS`": "how holdfast recognizes the program's child processes; leave it unchanged",
}


def table(meanings: dict[str, str]) -> str:
    rows = [f"| {names} | {meaning} |" for names, meaning in meanings.items()]
    return "\n".join(["| variable | meaning |", "| --- | --- |", *rows])


def paragraphs() -> list[str]:
    """Return the Markdown of the page, without its title."""
    return [
        "## Variables that holdfast reads",
        "An argument of [`connect`](clients.md#holdfastconnect) or an option takes precedence over its variable.",
        table(READ),
        "## Variables that the command sets",
        "[The command](command.md) sets these variables for the program that it runs.",
        table(SET),
    ]
