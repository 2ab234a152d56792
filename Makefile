# Every target sets up its own environment first, and needs only Python 3.14 or later. `make help` lists the targets.

# The version in .python-version comes first, because all tests can run on it. If pyenv lacks that version, it starts no
# Python in this directory, so the search is repeated outside.
PRINT_IF_SUPPORTED := -c 'import sys; print(sys.executable) if sys.version_info >= (3, 14) else sys.exit(1)' 2>/dev/null
find_python = $(shell for directory in . /; do for program in $(1); do \
	(cd $$directory && $$program $(PRINT_IF_SUPPORTED)) && break 2; done; done)
PYTHON ?= $(call find_python,python3.14 python3 python3.15)
NEWEST_PYTHON ?= $(call find_python,python3.15)
VENV ?= .venv
BIN  := $(VENV)/bin
PIP  := $(BIN)/python -m pip --quiet --quiet --disable-pip-version-check
INSTALL := $(PIP) install --no-warn-script-location
COMMA := ,

# Each of these files records that something is installed.
EMPTY     := $(VENV)/.empty
PACKAGE   := $(VENV)/.package
TESTS     := $(VENV)/.tests
READY     := $(VENV)/.ready
EXTRAS    := $(VENV)/.extras
LONG      := $(VENV)/.long
SOURCES   := $(VENV)/sources
SNAKEMAKE := $(VENV)/snakemake
# A second environment, for NEWEST_PYTHON.
NEWEST    := $(VENV)/newest

# Some containers set this variable. Every process that a test starts would then compile all modules again, for 0.3 s.
unexport PYTHONDONTWRITEBYTECODE

# Each process gets a contiguous part of the tests, and then takes over some from the others. So a broker that the tests
# of a file share is started once, and not once in every process.
JOBS ?= 2
PYTEST = $(BIN)/pytest -q -n $(JOBS) --dist worksteal
# Tests are normally ended after five minutes. This option is for those that may take hours.
ENDLESS := -o faulthandler_timeout=0

# No target is a file, although some have the name of a directory.
.PHONY: $(shell sed -n 's/^\([a-z][a-z-]*\):.*/\1/p' $(MAKEFILE_LIST))

## Start here

demo: $(PACKAGE) ## Compute forecasts on MPI ranks while the primary of three nodes is killed.
	@$(BIN)/penstock demo forecast --failover --jobs 20000

# Two processes take one half each. On a machine with many cores, `make test JOBS=8` uses pytest-xdist instead.
HALF := tests/alloc tests/broker tests/client tests/common tests/peers tests/protocol
test: $(TESTS) ## Run the quick tests, in about a minute.
ifeq ($(origin JOBS),command line)
	$(PYTEST) --tier quick
else
	@$(BIN)/python -P tests/kit/halves.py $(HALF)
endif

help: ## List the targets.
	@awk -F ':.*## ' '/^## /{ print "\n" substr($$0, 4) } /^[a-z-]+:.*## /{ printf "  %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

## Checks

check: lint types imports docs test test-slow ## Run all checks, and the quick and the slow tests.

# These tests often wait for other processes, so two cores can run more of them at once.
test-slow: JOBS := 4
test-slow: install-all ## Run the tests marked `slow`, in under 20 minutes on two cores: [ONLY=tests/executor].
	$(PYTEST) --tier slow --durations 10 $(ONLY)

# These tests are of code that reads bytecode, annotations or pickles, or whose imports are lazy.
VERSION_TESTS := tests/capture tests/client/reuse tests/client/values tests/compute/tasks tests/laws/values \
	$(addprefix tests/compute/test_,functions.py wrappers.py) tests/adapters/test_joblib.py tests/client/test_skipped_messages.py \
	tests/executor/pipelines tests/executor/test_executor.py tests/test_fixed_costs.py tests/test_layers.py \
	$(addprefix tests/upgrade/test_,moved_modules.py other_python.py pickles.py study_of_classes.py)
test-newest: JOBS := 4
test-newest: install-newest ## Run the slow tests that depend on the version of Python on Python 3.15.
	$(NEWEST)/bin/pytest -q -n $(JOBS) --dist worksteal --tier slow $(VERSION_TESTS)

# pytest exits with 2 if it was interrupted, and with 5 if it has selected no test.
test-long: JOBS := 3
test-long: install-all $(LONG) $(if $(ONLY),,types-macos) ## Run the tests marked `long`, which `make check` leaves out: [ONLY=tests/executor].
	@$(PYTEST) $(ENDLESS) --tier long --durations 10 -m "not alone" $(ONLY); parallel=$$?; \
	test $$parallel != 2 || exit 2; \
	$(BIN)/pytest -q $(ENDLESS) --tier long -m alone $(ONLY); alone=$$?; \
	case $$parallel,$$alone in \
		0,0 | 0,5 | 5,0) ;; \
		5,5) echo "There are no long tests here. $(BIN)/pytest PATH runs all tests of a path." >&2; exit 5 ;; \
		*) echo "Long tests have failed. Both summaries are above." >&2; exit 1 ;; \
	esac

test-celery: $(SOURCES)/.celery ## Run Celery's own integration tests for tasks and canvas. They need redis-server.
	@$(INSTALL) "redis>=8.2.1"
	PYTHONPATH=tests/adapters $(BIN)/python -P -m celery_suite

test-windows: $(EXTRAS) ## Run the clients and commands with a Windows Python. This needs wine and micromamba.
	NO_SKIPS=1 $(BIN)/pytest -q tests/systems/test_windows.py

lint: $(READY) ## Check the style of all code with ruff, and the complexity of the source's functions with complexipy.
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/complexipy

types: $(READY) ## Check the types of the source with mypy.
	$(BIN)/mypy --platform linux

types-macos: $(READY) ## Check the types for macOS. `make test-long` without ONLY includes this check.
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin

imports: $(READY) ## Check that each directory imports only from those below it.
	$(BIN)/lint-imports --no-cache

TIER ?= quick
coverage: $(if $(filter quick,$(TIER)),$(TESTS),install-all) ## Measure the branch coverage of `make test`; with TIER=all, of `make check`.
	@$(INSTALL) --group coverage
	@rm -rf build/coverage && mkdir -p build/coverage
	export COVERAGE_FILE=$(CURDIR)/build/coverage/data; $(BIN)/coverage run -m pytest -q -n $(JOBS) --dist worksteal --tier $(TIER); \
		status=$$?; $(BIN)/coverage combine --quiet && $(BIN)/coverage report && exit $$status

## Benchmarks

bench: $(PACKAGE) ## Measure throughput and latency.
	@$(BIN)/penstock bench

# make bench-ratio AGAINST=main~5 [CASES=publish,latency]. A case gets ROUNDS rounds, and up to MAX_ROUNDS while its
# interval includes FLOOR. It fails if the interval is below FLOOR. OF=REVISION measures that revision instead of the
# working tree, and JSON=1 prints JSON.
ROUNDS ?= 6
MAX_ROUNDS ?= 20
FLOOR  ?= 0.95
bench-ratio: $(READY) ## Compare the speed with that of another revision: AGAINST=main~5.
	@test -n "$(AGAINST)" || { echo "make: say which revision to compare with: make bench-ratio AGAINST=main~5" >&2; exit 2; }
	@PYTHONPATH=benchmarks $(BIN)/python -P -m ratio "$(AGAINST)" --cases "$(CASES)" --rounds $(ROUNDS) --floor $(FLOOR) \
		--max-rounds $(MAX_ROUNDS) $(if $(OF),--of "$(OF)") $(if $(JSON),--json)

bench-peers: $(READY) ## Print the tables of the performance page, for the peers that are installed: [ONLY=brokers].
	@$(INSTALL) --group peers
	@PYTHONPATH=benchmarks:tests $(BIN)/python -P -m performance --rounds $(ROUNDS) $(ONLY)

bench-handlers: $(READY) ## Check that a handler needs at most 10% more CPU time than its function under Consumer.run.
	@PYTHONPATH=benchmarks $(BIN)/python -P -m typed_services.overhead --rounds $(ROUNDS)

bench-slurm: $(READY) ## Compare Executor.cluster with submitit and dask-jobqueue on a two-node Slurm. It needs root.
	@$(INSTALL) --group peers
	@PYTHONPATH=benchmarks:tests $(BIN)/python -P -m on_slurm --rounds $(ROUNDS)

bench-stalls: $(READY) ## Measure how long the broker's own work delays a message, and what an idle broker costs.
	@PYTHONPATH=benchmarks $(BIN)/python -P -m stalls

QUEUES ?= 10000
bench-console: $(READY) ## Measure what open pages of the console cost with QUEUES queues and 100 jobs in each.
	@PYTHONPATH=benchmarks $(BIN)/python -P -m open_pages --queues $(QUEUES)

SCALE ?= 1
bench-sizes: $(EXTRAS) ## Try a million jobs, 20 GB, 1,000 clients and the like: [CASES=dead] [SCALE=0.1].
	@PYTHONPATH=benchmarks $(BIN)/python -P -m sizes $(subst $(COMMA), ,$(CASES)) --scale $(SCALE)

bench-allocations: $(READY) ## Time the decisions of `penstock alloc` for a million jobs on a simulated cluster.
	@PYTHONPATH=benchmarks $(BIN)/python -P -m allocations

## Drills: long searches for faults

# Without FIRST_SEED, the seeds start at a number that is derived from the commit. A failure prints its seed and its story.
SEEDS ?= 1000
sim: $(READY) ## Simulate nodes and clients under faults, for SEEDS seeds from FIRST_SEED on.
	PYTHONPATH=tests $(BIN)/python -P -m sim.run --seeds $(SEEDS) $(if $(FIRST_SEED),--first-seed $(FIRST_SEED))

# Without FIRST_SEED, each run plays new seeds. A failure prints a command that repeats it. AGAINST=REVISION compares the
# outcomes with the last release or a later commit instead.
laws: SEEDS = $(if $(AGAINST),50,200)
laws: SUBJECT = services jobs $(if $(AGAINST),,pools pipelines schedules)
laws: $(READY) ## Check the laws of each SUBJECT with generated programs, for SEEDS seeds from FIRST_SEED on: [AGAINST=main~5].
	status=0; for subject in $(SUBJECT); do \
		PYTHONPATH=tests $(BIN)/python -P -m laws.command --subject $$subject --seeds $(SEEDS) \
			$(if $(FIRST_SEED),--first-seed $(FIRST_SEED)) $(if $(AGAINST),--against "$(AGAINST)") || status=1; \
	done; exit $$status

drill-mutants: $(READY) ## Plant bugs in the broker, and check that the simulation finds each of them.
	PYTHONPATH=tests $(BIN)/python -P -m sim.mutants

drill-mistakes: $(READY) ## Check that `penstock simulate` finds known mistakes of applications, and none in their fixes.
	PENSTOCK_SEEDS=$(SEEDS) $(PYTEST) $(ENDLESS) tests/testing/test_simulation.py

FRAMES ?= 300000
SEED   ?= 0
drill-fuzz: $(READY) ## Send FRAMES hostile messages to a real broker, beside an honest client.
	PYTHONPATH=tests $(BIN)/python -P -m fuzz.run --frames $(FRAMES) --seed $(SEED)

EXAMPLES ?= 60
drill-http: $(EXTRAS) ## Send EXAMPLES random requests to each operation of the HTTP API.
	PENSTOCK_EXAMPLES=$(EXAMPLES) $(BIN)/pytest -q -s $(ENDLESS) tests/web/test_fuzzing.py

drill-properties: $(READY) ## Run the property tests with new random examples instead of the fixed ones.
	RANDOM_EXAMPLES=1 $(PYTEST) $(ENDLESS) tests/broker tests/client tests/common tests/peers tests/protocol

drill-soak: $(READY) ## Kill real brokers, pools and examples PENSTOCK_ROUNDS times, at moments chosen by PENSTOCK_SEED.
	PENSTOCK_ROUNDS=$${PENSTOCK_ROUNDS:-50} $(BIN)/pytest -q -s $(ENDLESS) -m slow tests/faults tests/cli/test_bench_jobs.py examples

OUTAGE_S ?= 150
drill-results: $(READY) ## Check that no function returns twice through outages of up to OUTAGE_S, full disks and failovers.
	PENSTOCK_SEED=$(SEED) PENSTOCK_ROUNDS=$(ROUNDS) PENSTOCK_OUTAGE_S=$(OUTAGE_S) \
		$(BIN)/pytest -q $(ENDLESS) tests/faults/test_finished_work.py -k returns_once

MIB ?= 1024
drill-clone: $(READY) ## Let a new node copy MIB mebibytes from three others under load.
	PYTHONPATH=tests $(BIN)/python -P -m faults.clone --mib $(MIB)

drill-cutoff: $(READY) ## Cut one of three nodes off the network while a gigabyte is published.
	PENSTOCK_FULL=1 $(BIN)/pytest -q -s $(ENDLESS) -m slow tests/faults/test_cut_off.py

drill-network: $(READY) ## Send messages of every size, MPI batches and a join over links of 1 Gbit/s to 10 Mbit/s. It needs root.
	NO_SKIPS=1 $(BIN)/pytest -q -s $(ENDLESS) tests/faults/test_network.py

drill-values: $(READY) ## Pass 5 GiB through a local executor, and a result of 1 GiB through three nodes.
	PENSTOCK_FULL=1 $(BIN)/pytest -q $(ENDLESS) -m slow tests/faults/test_large_values.py

drill-long-life: $(READY) ## Send 20 times their storage through three nodes, and check what a few survivors hold: [SEED=0].
	PYTHONPATH=tests $(BIN)/python -P -m faults.long_life --seed $(SEED)

IMAGES ?= 100
drill-powercuts: $(READY) ## Start brokers on data as IMAGES random power cuts could have left it.
	PYTHONPATH=tests $(BIN)/python -P -m powercut.run --images $(IMAGES) --seed $(SEED)

## Documentation and releases

# The variable silences an advertisement. With --quiet, --strict would not count the warnings.
docs: $(VENV)/.docs ## Build the manual as a web site in build/site. A broken link is an error.
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict -f docs/site/mkdocs.yml

docs-options: $(PACKAGE) ## Generate the manual's page of options again, from the docstrings.
	@$(BIN)/python -P docs/site/reference.py

docs-pictures: $(EXTRAS) ## Take the pictures of the manual again, from a real cluster.
	@PYTHONPATH=docs $(BIN)/python -P -m pictures

release: $(EXTRAS) ## Build the packages in dist/, and try them and `make test` on every supported Python.
	@$(INSTALL) --group release
	rm -rf dist build
	$(BIN)/python -m build --outdir dist .
	$(BIN)/twine check --strict dist/*
	$(BIN)/pytest -q $(ENDLESS) tests/release tests/test_packaging.py tests/web/test_wheel.py

## The environment

install-all: $(EXTRAS) $(SOURCES)/.celery $(SNAKEMAKE)/.ready ## Install everything that the slow tests need. They do so by themselves.

install-newest: $(EMPTY) ## Install what `make test-newest` needs. It does so by itself.
	@$(MAKE) --no-print-directory VENV=$(NEWEST) PYTHON="$(NEWEST_PYTHON)" $(NEWEST)/.extras

clean: ## Remove the environment, all builds and all caches.
	rm -rf $(VENV) .editable build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# An environment of a Python that is too old is replaced.
$(EMPTY): .python-version
	@"$(PYTHON)" $(PRINT_IF_SUPPORTED) >/dev/null || \
		{ echo "make: Penstock needs Python 3.14 or later; name one: make PYTHON=/path/to/python3.15" >&2; exit 1; }
	@echo "setting up $(VENV) with $(PYTHON), which can take some minutes ..." >&2
	@$(BIN)/python $(PRINT_IF_SUPPORTED) >/dev/null || "$(PYTHON)" -m venv --clear $(VENV)
	@touch $@

$(PACKAGE): pyproject.toml $(EMPTY)
	@$(INSTALL) -e ".[mpi,web]"
	@touch $@

$(TESTS): pyproject.toml $(EMPTY)
	@$(INSTALL) -e ".[mpi,web]" --group test
	@touch $(PACKAGE) $@

# Most modules of the following packages are never imported, and compiling them would take longer than all the rest.
$(READY): $(TESTS)
	@$(INSTALL) --no-compile --group dev
	@touch $@

$(EXTRAS): $(READY)
	@$(INSTALL) --no-compile -e ".[plot]" --group check
	@touch $@

$(LONG): $(EXTRAS)
	@$(INSTALL) --no-compile --group long
	@touch $@

# The site has a page on the command line, so it needs the package, but none of its extras.
$(VENV)/.docs: pyproject.toml $(EMPTY)
	@$(INSTALL) --no-compile -e . --group docs
	@touch $@

# Tests of other projects run here, too, and only their source distributions have them: see tests/executor/standard_suites and tests/adapters.
$(SOURCES)/.ready: $(EXTRAS)
	@rm -rf $(SOURCES) && mkdir $(SOURCES)
	@$(PIP) download --no-deps --no-binary kombu,loky,mpi4py --dest $(SOURCES) kombu==5.7.0 loky==3.7.0 mpi4py==4.1.2
	@cd $(SOURCES) && for each in *.tar.gz; do tar -xzf $$each; done
	@touch $@

$(SOURCES)/.celery: $(SOURCES)/.ready
	@$(PIP) download --no-deps --no-binary celery --dest $(SOURCES) celery==5.7.0
	@cd $(SOURCES) && tar -xzf celery-5.7.0.tar.gz
	@touch $@

# Snakemake conflicts with some versions of the tools above, so its packages have a directory of their own.
$(SNAKEMAKE)/.ready: $(EXTRAS) tests/adapters/snakemake.txt
	@rm -rf $(SNAKEMAKE)
	@$(INSTALL) --no-compile --no-deps --target $(SNAKEMAKE) -r tests/adapters/snakemake.txt
	@touch $@
