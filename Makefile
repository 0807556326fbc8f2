# GNU make 3.81, as macOS has it, is enough. Every target does its own set-up.

VENV        ?= .venv
PYTHON      ?=
ENGINE      ?=
PYTEST_ARGS ?=
BENCH_ARGS  ?=
MINUTES     ?= 10
SEEDS       ?= 1-20000
SIM_ARGS    ?=
STORM_ARGS  ?=
SOAK_ARGS   ?=

BIN  = $(VENV)/bin
CODE = src simulator examples bench tools tests

ifneq ($(words $(VENV)),1)
$(error VENV='$(VENV)': make takes one folder, without spaces)
endif

EXTRAS_demo  = all
EXTRAS_test  = all,test
EXTRAS_check = all,test,dev
EXTRAS_bench = all,bench
EXTRAS_docs  = all,docs

# In CI nothing may be skipped; elsewhere pytest counts what was, and says why.
NO_SKIPS = $(if $(filter-out 0 false,$(CI)),-p tools.no_skips)
# Five at a time for two cores: most tests wait for something.
PYTEST   = $(BIN)/python -m pytest -n 5 $(NO_SKIPS)

# The tests start hundreds of processes: without compiled files, each would compile all of holdfast anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help venv demo test long test-all test-newest test-lowest test-servers sanitize servers blocking reference check bench bench-placement bench-fleet bench-store sim storm soak pictures evidence report dist docs clean
.NOTPARALLEL:

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' Makefile
	@echo
	@echo "  PYTHON=/path/to/python  VENV=folder  PYTEST_ARGS='-k fence'"

venv: $(VENV)/.ready-check ## a virtual environment with all that development needs

demo: $(VENV)/.ready-demo ## the main job on real files, with a worker killed and one paused (ENGINE=redis://…)
	@$(BIN)/holdfast demo $(if $(ENGINE),--engine '$(ENGINE)')

test: $(VENV)/.ready-test ## the tests to run before each commit, in nine minutes on two cores (PYTEST_ARGS=…)
	@sh tools/servers.sh --if-possible
	@$(PYTEST) -m "not slow" $(PYTEST_ARGS)

long: $(VENV)/.ready-test ## the slow tests, which `make test` leaves out
	@sh tools/servers.sh --if-possible
	@$(PYTEST) -m slow $(PYTEST_ARGS)

test-all: test-newest test-lowest test-servers ## all of the next three; about two hours

test-newest: $(VENV)/.newest-test ## every test with the newest version of each dependency, and 20,000 seeds of each protocol
	@sh tools/servers.sh --if-possible
	@HOLDFAST_EXAMPLES=100 $(PYTEST) $(PYTEST_ARGS)
	@$(BIN)/python -m simulator --seeds '$(SEEDS)' $(SIM_ARGS)

test-lowest: $(VENV)-lowest/.lowest-test ## every test with the lowest version of each dependency that pyproject.toml allows
	@sh tools/servers.sh --if-possible
	@$(subst $(BIN),$(VENV)-lowest/bin,$(PYTEST)) $(PYTEST_ARGS)

test-servers: $(VENV)/.ready-test ## the contract suite on the newest and the oldest servers, which it installs in build/servers
	@sh tools/server_versions.sh build/servers
	@for servers in build/servers/*/; do \
	  echo "$$servers"; sh tools/with_servers.sh "$$servers" $(PYTEST) tests/contract $(PYTEST_ARGS) || exit 1; \
	done

sanitize: $(VENV)/.ready-test ## the kernel in C under the sanitizers of gcc: its tests and a minute of fuzz
	@sh tools/sanitize.sh '$(BIN)/python' 60

servers: ## install the servers that tests start by themselves (their services stay off)
	@sh tools/servers.sh

blocking: $(VENV)/.ready-check ## write the blocking API from the asyncio API
	@$(BIN)/python -m tools.unasync

reference: $(VENV)/.ready-check ## write docs/reference from the docstrings and help texts
	@$(BIN)/python -m tools.reference

check: $(VENV)/.ready-check ## style and format of all code, types of src, fresh generated files: ruff, mypy, pyright
	$(BIN)/python -m tools.unasync --check
	$(BIN)/python -m tools.reference --check
	$(BIN)/ruff check $(CODE)
	$(BIN)/ruff format --check $(CODE)
	$(BIN)/mypy
	$(BIN)/pyright --pythonpath $(BIN)/python

bench: $(VENV)/.ready-bench ## locks beside their peers, 25 minutes; writes docs/measured/locks.md (ENGINE=redis BENCH_ARGS=--quick)
	@$(BIN)/python -m bench $(if $(ENGINE),--engine '$(ENGINE)') $(BENCH_ARGS)

bench-placement: $(VENV)/.ready-bench ## placement beside its peers, some minutes; writes docs/measured/placement.md
	@$(BIN)/python -m bench.placement

bench-fleet: $(VENV)/.ready-bench ## leaders, partitions, a sale and a storm, 45 minutes; writes docs/measured/fleet.md (ENGINE=redis BENCH_ARGS='--part sale')
	@$(BIN)/python -m bench.fleet $(if $(ENGINE),--engine '$(ENGINE)') $(BENCH_ARGS)

bench-store: $(VENV)/.ready-bench ## the store beside RedisCluster and HashClient while nodes die and come, 15 minutes; writes docs/measured/store.md (BENCH_ARGS='--part deaths')
	@$(BIN)/python -m bench.store $(BENCH_ARGS)

sim: $(VENV)/.ready-test ## the protocols in a simulated world, some thousand acquisitions a second (SEEDS=1-20000 SIM_ARGS='--protocol lock')
	@$(BIN)/python -m simulator --seeds '$(SEEDS)' $(SIM_ARGS)

storm: $(VENV)/.ready-test ## all workloads through stops, kills, cuts and restarts; what held? (MINUTES=10 ENGINE=redis STORM_ARGS=…)
	@$(BIN)/holdfast storm --for '$(MINUTES)m' $(if $(ENGINE),--engine '$(ENGINE)') $(STORM_ARGS)

soak: $(VENV)/.ready-test ## half an hour of locks held, names, timeouts, clients; fails if anything leaks (ENGINE=redis SOAK_ARGS='--held 100000 --minutes 10')
	@$(BIN)/python -m bench.soak $(if $(ENGINE),--engine '$(ENGINE)') $(SOAK_ARGS)

pictures: $(VENV)/.ready-test ## the console's pictures in docs/status.md, by its test in a real browser
	@HOLDFAST_PICTURES=docs/pictures $(BIN)/python -m pytest -q tests/live/test_console_browser.py

evidence: $(VENV)/.ready-test ## simulator and storms, all of them; adds to docs/project/evidence (SEEDS=1-20000 MINUTES=10)
	@$(BIN)/python -m tools.evidence --seeds '$(SEEDS)' --minutes '$(MINUTES)'

report: $(VENV)/.ready-test ## a short storm and what came of it as one HTML page, with a picture of that (ENGINE=redis STORM_ARGS=…)
	@rm -rf build/report
	@$(BIN)/holdfast storm --for 30s --out build/report $(if $(ENGINE),--engine '$(ENGINE)') $(STORM_ARGS); held=$$?; \
	 $(BIN)/python -m holdfast.lab.report build/report && \
	 $(BIN)/python -m tools.screenshot build/report/report.html build/report/report.png && exit $$held

dist: $(VENV)/.ready-check ## the source package, and the wheel made from it, into dist/
	@rm -rf dist
	@$(BIN)/python -m build --outdir dist .

docs: $(VENV)/.ready-docs ## the site, from README and docs into build/docs/index.html; a link that leads nowhere fails
	@$(BIN)/sphinx-build -q -W --keep-going -j auto -c docs . build/docs && echo build/docs/index.html

clean: ## remove everything that was made here
	rm -rf $(VENV) $(VENV)-lowest build dist src/*.egg-info src/holdfast/placement/_kernel*.so .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# One environment; a stamp for each set of extras that was put into it.
$(VENV)/.ready-%: pyproject.toml setup.py tools/venv.sh $(wildcard src/holdfast/placement/_kernel*.[ch])
	@PYTHON='$(PYTHON)' sh tools/venv.sh '$(VENV)' '$(EXTRAS_$*)'
	@touch '$@'

# The same with other versions of the dependencies.
$(VENV)/.newest-%: $(VENV)/.ready-%
	@PYTHON='$(PYTHON)' VERSIONS=highest sh tools/venv.sh '$(VENV)' '$(EXTRAS_$*)'

$(VENV)-lowest/.lowest-%: pyproject.toml setup.py tools/venv.sh $(wildcard src/holdfast/placement/_kernel*.[ch])
	@PYTHON='$(PYTHON)' VERSIONS=lowest-direct sh tools/venv.sh '$(VENV)-lowest' '$(EXTRAS_$*)'
	@touch '$@'
