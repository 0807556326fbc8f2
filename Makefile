# This file works with GNU make 3.81, the version that comes with macOS. Every target installs the Python packages that it
# needs. Only `make servers` installs anything outside the checkout.

VENV        ?= .venv
PYTHON      ?=
ENGINE      ?=
PYTEST_ARGS ?=
MINUTES     ?= 10
SEEDS       ?= 1-200
SIM_ARGS    ?=
STORM_ARGS  ?=
SOAK_ARGS   ?=
CLUSTERS_ARGS ?=
MUTANTS_ARGS ?=
EVIDENCE_ARGS ?=
RELEASE_ARGS ?=
TRACED_ARGS ?=
SERVERS     ?= *

BIN  = $(VENV)/bin
CODE = src simulator examples bench tools tests
# After a change to one of these files, each environment is installed again.
INSTALL_INPUTS = pyproject.toml setup.py tools/venv.sh $(wildcard src/holdfast/placement/_kernel*.[ch])

ifneq ($(words $(VENV)),1)
$(error VENV='$(VENV)': make takes one folder, without spaces)
endif

EXTRAS_demo  = all
EXTRAS_test  = all,test
EXTRAS_check = all,test,dev
EXTRAS_bench = all,bench
EXTRAS_docs  = docs

# The other sets of extras that a set contains, and that need no installation after it.
WITHIN_test  = demo docs
WITHIN_check = demo docs test
WITHIN_bench = demo

IN_CI    = $(filter-out 0 false,$(CI))
# In CI, a skipped test is an error. Elsewhere, pytest only reports which tests were skipped and why.
NO_SKIPS = $(if $(IN_CI),-p tools.no_skips)
# Five workers suit two cores, because most tests spend their time waiting.
PYTEST_OPTIONS = -n 5 $(NO_SKIPS) $(if $(IN_CI),--processor-time=0)
PYTEST   = $(BIN)/python -m pytest $(PYTEST_OPTIONS)

# Allow .pyc files. The tests start hundreds of processes, and each would otherwise recompile all of holdfast.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help help-more venv demo test test-rest test-ci long mutants one-process test-all test-newest test-lowest test-servers test-newest-redis test-clusters test-network test-python test-traced test-windows test-without-linux sanitize servers generate blocking reference compile-tests check bench sim storm clusters soak pictures release-check evidence report dist docs clean
.NOTPARALLEL:

# Prints the targets that have a description, under their headings. The argument is awk's condition on a heading.
list-targets = awk -F ':.*\#\# ' '/^\#\# / { shown = $(1); if (shown) { printf "%s%s\n", gap, substr($$0, 4); gap = "\n" } } \
  shown && /^[a-z-]+:.*\#\# / { printf "  make %-19s %s\n", $$1, $$2 }' Makefile

help:
	@$(call list-targets,/Daily work/)
	@echo
	@echo "  PYTHON=/path/to/python  VENV=folder  PYTEST_ARGS='-k fence'"

## Daily work

demo: $(VENV)/.ready-demo ## run a batch job on real files, killing one worker and pausing one (ENGINE=redis://…)
	@$(BIN)/holdfast demo $(if $(ENGINE),--engine '$(ENGINE)')

test: $(VENV)/.ready-test ## the tests to run before each commit, in about three minutes on two cores (PYTEST_ARGS=tests/core)
	@$(PYTEST) -m "not slow" --groups only $(if $(IN_CI),,--hypothesis-profile quick) $(PYTEST_ARGS)

check: $(VENV)/.ready-check ## check style (ruff), types of src (mypy, pyright), unused private names (vulture), and that generated files are current
	$(BIN)/python -m tools.unasync --check
	$(BIN)/python -m tools.public_names --check
	$(BIN)/python -m tools.reference --check
	$(BIN)/ruff check $(CODE)
	$(BIN)/ruff format --check $(CODE)
	$(BIN)/vulture
	$(BIN)/mypy
	$(BIN)/pyright --pythonpath $(BIN)/python

generate: blocking reference ## write all generated files: the blocking API, the reference, and the pictures and tables of the docs
	@$(BIN)/python -m tools.pictures
	@$(BIN)/python -m bench.choosing.page
	@$(BIN)/python -m tools.feature_table
	@$(BIN)/python -m tools.cluster_table
	@$(BIN)/python -m tools.summary_tables

docs: $(VENV)/.ready-docs ## build the site from README and docs into build/docs/index.html; fails on broken links
	@$(BIN)/sphinx-build -q -W --keep-going -j auto -c docs . build/docs && echo build/docs/index.html

long: $(VENV)/.ready-test ## all tests that `make test` leaves out: test-rest, and those marked slow
	@$(PYTEST) --groups skip $(PYTEST_ARGS)

venv: $(VENV)/.ready-check ## create a virtual environment with all development tools

servers: ## install the servers that tests start by themselves (their services stay off)
	@sh tools/servers.sh

sim: $(VENV)/.ready-test ## simulate each workload on each engine (SEEDS=1-200 SIM_ARGS='--engine redis', or --reach)
	@$(BIN)/python -m simulator --seeds '$(SEEDS)' $(SIM_ARGS)

storm: $(VENV)/.ready-test ## check all workloads under pauses, kills, network cuts and restarts (MINUTES=10 ENGINE=redis STORM_ARGS=…)
	@$(BIN)/holdfast storm --for '$(MINUTES)m' $(if $(ENGINE),--engine '$(ENGINE)') $(STORM_ARGS)

clean: ## remove the virtual environments, build output and caches
	rm -rf $(VENV) $(VENV)-lowest $(VENV)-traced $(VENV)*-hiredis build dist src/*.egg-info src/holdfast/placement/_kernel*.so .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

help-more: ## list the other targets: more tests, benchmarks and releases
	@$(call list-targets,!/Daily work/)

## Parts of the build

blocking: $(VENV)/.ready-check ## generate the blocking API from the asyncio API, and the packages' exports
	@$(BIN)/python -m tools.unasync
	@$(BIN)/python -m tools.public_names

reference: $(VENV)/.ready-check ## generate docs/reference from the signatures, docstrings and help texts
	@$(BIN)/python -m tools.reference

compile-tests: $(VENV)/.ready-test ## compile all tests once; in a fresh clone, each of pytest's workers would do that
	@$(BIN)/python -m pytest --collect-only -q -m "slow and not slow" $(PYTEST_ARGS) || [ $$? = 5 ] # 5 says that no test is selected

pictures: $(VENV)/.ready-test ## retake the console's screenshots for docs/monitoring.md in a real browser
	@HOLDFAST_PICTURES=docs/pictures $(BIN)/python -m pytest -q tests/commands/console/test_browser.py

## More tests

test-rest: $(VENV)/.ready-test ## what CI runs after `make test`: the other engines, commands, pages and seeds
	@$(PYTEST) -m "not slow" --groups skip $(PYTEST_ARGS)

test-ci: test test-rest ## `make test`, and then `make test-rest`

test-all: test-newest test-lowest test-servers sim ## run the next three targets and the simulator; takes hours

test-newest: $(VENV)/.newest-test ## all tests with the newest dependencies
	@HOLDFAST_EXAMPLES=100 $(PYTEST) --junitxml=build/results/newest-libraries.xml $(PYTEST_ARGS)

test-lowest: $(VENV)-lowest/.lowest-test ## all tests with the oldest dependencies that pyproject.toml allows
	@$(subst $(BIN),$(VENV)-lowest/bin,$(PYTEST)) --junitxml=build/results/lowest-libraries.xml $(PYTEST_ARGS)

test-servers: $(VENV)/.ready-test ## install the newest and oldest servers in build/servers; run tests/contract on them
	@sh tools/server_versions.sh build/servers
	@for servers in build/servers/$(SERVERS)/; do \
	  echo "$$servers"; sh tools/with_servers.sh "$$servers" $(PYTEST) tests/contract \
	    --junitxml="build/results/$$(basename "$$servers")-servers.xml" $(PYTEST_ARGS) || exit 1; \
	done

test-newest-redis: $(VENV)/.ready-test build/servers/newest/redis/bin ## test on the newest Redis that Sentinel and a cluster confirm replies; its WAIT differs from Debian's
	@sh tools/with_servers.sh build/servers/newest $(PYTEST) -m "not slow" \
	  tests/engines/redis/test_verifier.py tests/engines/redis/test_confirmed_reads.py $(PYTEST_ARGS)

test-clusters: $(VENV)/.ready-test ## put clusters of the newest and oldest servers through failovers, restarts and cuts; about an hour
	@sh tools/server_versions.sh build/servers
	@for servers in build/servers/$(SERVERS)/; do \
	  echo "$$servers"; sh tools/with_servers.sh "$$servers" $(PYTEST) tests/lab/clusters $(PYTEST_ARGS) || exit 1; \
	done

test-network: $(VENV)/.ready-test ## put all engines through dropped packets and failing DNS, in namespaces; needs root (PYTEST_ARGS='-m share')
	@$(BIN)/python -m pytest $(NO_SKIPS) tests/network $(PYTEST_ARGS)

test-without-linux: $(VENV)/.ready-test ## imitate macOS: run tests with Linux's features hidden, and check that each fallback ran
	@$(BIN)/python -m tools.without_linux -n 5 -m "not slow" $(PYTEST_ARGS)

test-windows: $(VENV)/.ready-test build/windows/.ready ## run the contract, both APIs, placement, the store and the subcommands under Wine (PYTEST_ARGS=--share)
	@$(BIN)/python -m tests.support.releases
	@$(BIN)/python -m tests.platforms.server_host build/windows/python -m pytest -p tests.platforms.selection \
	  -n 3 --dist worksteal $(NO_SKIPS) $(PYTEST_ARGS)

test-python: build/python/.ready-test ## run users' programs on the newest Python; `make test VENV=build/python` runs the daily tests there
	@$(subst $(BIN),build/python/bin,$(PYTEST)) -m "not slow" tests/programs $(PYTEST_ARGS)

test-traced: $(VENV)-traced/.ready ## run the contract and the hosts under ddtrace, OpenTelemetry and Sentry (TRACED_ARGS=--share, or '--under sentry')
	@$(VENV)-traced/bin/python -m tests.traced.run $(TRACED_ARGS) $(NO_SKIPS) $(PYTEST_ARGS)

sanitize: $(VENV)/.ready-test ## test the C extension under gcc's sanitizers, and fuzz it for a minute
	@sh tools/sanitize.sh '$(BIN)/python' 60

## Searches for faults

one-process: $(VENV)/.ready-test ## look for faults among the threads, tasks and signals of one client (SEEDS=1-1000)
	@$(BIN)/python -m simulator.one_process --seeds '$(SEEDS)' --keep-going

report: $(VENV)/.ready-test ## run a short storm; write an HTML report and its screenshot (ENGINE=redis STORM_ARGS=…)
	@rm -rf build/report
	@$(BIN)/holdfast storm --for 30s --out build/report $(if $(ENGINE),--engine '$(ENGINE)') $(STORM_ARGS); held=$$?; \
	 $(BIN)/python -m holdfast.lab.report build/report && \
	 $(BIN)/python -m tools.screenshot build/report/report.html build/report/report.png && exit $$held

clusters: $(VENV)/.ready-test ## measure clusters under failovers, restarts and cuts, 45 minutes; writes evidence/clusters.md (CLUSTERS_ARGS='--cluster etcd')
	@$(BIN)/python -m tools.cluster_table --run $(CLUSTERS_ARGS)

soak: $(VENV)/.ready-test ## check for leaks of held locks, names, timeouts and clients on all engines, about 30 minutes (ENGINE=redis SOAK_ARGS='--held 100000 --minutes 10')
	@$(BIN)/python -m bench.soak $(if $(ENGINE),--engine '$(ENGINE)') $(SOAK_ARGS)

mutants: $(VENV)/.ready-test ## mutation testing: make 200 mutants by rule, and count those that CI notices (MUTANTS_ARGS='--seed 7 --part Lua')
	@$(BIN)/python -m tools.mutants $(MUTANTS_ARGS)

## Benchmarks

bench: $(VENV)/.ready-bench ## install the libraries that the benchmarks compare; then run `python -m bench NAME`
	@$(BIN)/python -m bench --help

## Releases

dist: $(VENV)/.ready-check ## build the source package, and a wheel from it, in dist/
	@rm -rf dist
	@$(BIN)/python -m build --outdir dist .

release-check: servers $(VENV)/.ready-test ## all that a release needs, on one commit, in under an hour after a green .ci/run; writes evidence/README.md (RELEASE_ARGS=--help)
	@$(BIN)/python -m tools.evidence release $(RELEASE_ARGS)

evidence: $(VENV)/.ready-test $(VENV)/.ready-bench ## go on with the long run of twelve hours: test-all, storms, clusters, soak, mutants; saves the results in build/evidence (EVIDENCE_ARGS=--help)
	@$(BIN)/python -m tools.evidence long --seeds '$(SEEDS)' --minutes '$(MINUTES)' $(EVIDENCE_ARGS)

# All targets share one virtual environment. A stamp file records each set of extras that has been installed in it.
$(VENV)/.ready-%: $(INSTALL_INPUTS)
	@PYTHON='$(PYTHON)' sh tools/venv.sh '$(VENV)' '$(EXTRAS_$*)'
	@touch '$@' $(WITHIN_$*:%='$(VENV)/.ready-%')

# The monitoring tools stay out of the main environment, because they bring pytest plugins and import hooks.
$(VENV)-traced/.ready: $(VENV)/.ready-test tests/traced/requirements.txt tools/layered_venv.sh
	@sh tools/layered_venv.sh '$(VENV)' '$(VENV)-traced' --requirement tests/traced/requirements.txt
	@touch '$@'

# The environment of the newest Python. With VENV=build/python, this rule takes precedence over the pattern above.
build/python/.ready-test: $(INSTALL_INPUTS) tools/newest_python.sh
	@sh tools/newest_python.sh build/python
	@sh tools/venv.sh build/python '$(EXTRAS_test)'
	@touch '$@'

build/servers/newest/redis/bin:
	@sh tools/server_versions.sh build/servers newest/redis

build/windows/.ready: .python-version tools/windows.sh tests/platforms/requirements.txt | $(VENV)/.ready-test
	@sh tools/windows.sh build/windows '$(BIN)/python'
	@touch '$@'

# These two rules install the newest and the lowest allowed versions of the dependencies.
$(VENV)/.newest-%: $(VENV)/.ready-%
	@PYTHON='$(PYTHON)' VERSIONS=highest sh tools/venv.sh '$(VENV)' '$(EXTRAS_$*)'

$(VENV)-lowest/.lowest-%: $(INSTALL_INPUTS)
	@PYTHON='$(PYTHON)' VERSIONS=lowest-direct sh tools/venv.sh '$(VENV)-lowest' '$(EXTRAS_$*)'
	@touch '$@'
