# Every target makes its own environment first: only Python >= 3.11 is needed. `make demo`, `make test`, `make check`.

PYTHON ?= $(shell for p in python3 python3.13 python3.12 python3.11; do \
	$$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && { echo $$p; break; }; done)
VENV   ?= .venv
BIN    := $(VENV)/bin
PACKAGE := $(VENV)/.package
READY  := $(VENV)/.ready
EXTRAS := $(VENV)/.extras
SOURCES := $(VENV)/sources
SNAKEMAKE := $(VENV)/snakemake
JOBS   ?= 2
COMMA  := ,

# Some containers set this variable. Every process that a test starts would then compile all modules again, for 0.3 s.
unexport PYTHONDONTWRITEBYTECODE

# Each process gets one half of the tests, then takes over some of the other's. So a daemon that the tests of a file share
# is started once; by default, the tests of a file are dealt out to all processes, each with a daemon of its own.
PYTEST = $(BIN)/pytest -q -n $(JOBS) --dist worksteal

.PHONY: demo test check prepared contract types lint imports bench ratio stalls peers console sizes allocations pictures sim mutants mistakes fuzz properties soak clone cutoff powercuts docs release clean

demo: $(PACKAGE)
	@$(BIN)/penstock demo forecast

# For people: every module, in a few minutes. These tests wait more than they compute, so two cores take four at once.
test: JOBS := 4
test: $(READY)
	$(PYTEST) -m "quick or not slow"

# For continuous integration: everything but what has a target of its own below. Two cores take three of these at once.
check: JOBS := 3
check: lint types imports docs prepared
	$(PYTEST) -m "not long"

# All that `make check` installs.
prepared: $(EXTRAS) $(SOURCES)/.ready $(SNAKEMAKE)/.ready

# More random requests to the HTTP API than `make check` has time for: EXAMPLES for each operation.
EXAMPLES ?= 60
contract: $(EXTRAS)
	PENSTOCK_EXAMPLES=$(EXAMPLES) $(BIN)/pytest -q -s $(ENDLESS) tests/web/test_fuzzing.py

lint: $(READY)
	$(BIN)/ruff check
	$(BIN)/ruff format --check

types: $(READY)
	$(BIN)/mypy

# Each folder imports only from those below it: see docs/architecture.md.
imports: $(READY)
	$(BIN)/lint-imports --no-cache

# The documents as a web site in build/site. A link that leads nowhere is an error. The variable silences an advertisement.
docs: $(READY)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check -r docs/site/requirements.txt
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --quiet --strict -f docs/site/mkdocs.yml

bench: $(PACKAGE)
	@$(BIN)/penstock bench

# Are the files as they are as fast as another revision? make ratio AGAINST=main~5 [CASES=publish,latency] [ROUNDS=6].
# Fails if a ratio is below FLOOR. OF=REVISION looks at that one instead; JSON=1 prints objects.
ROUNDS ?= 6
FLOOR  ?= 0.95
ratio: $(READY)
	@test -n "$(AGAINST)" || { echo "make: say which revision to compare with: make ratio AGAINST=main~5" >&2; exit 2; }
	@PYTHONPATH=benchmarks $(BIN)/python -P -m ratio "$(AGAINST)" --cases "$(CASES)" --rounds $(ROUNDS) --floor $(FLOOR) \
		$(if $(OF),--of "$(OF)") $(if $(JSON),--json)

# For how long the daemon's own work holds a message up, and what it costs while it is idle.
stalls: $(READY)
	@PYTHONPATH=benchmarks $(BIN)/python -P -m stalls

# Penstock beside the brokers that it replaces, as far as these are installed. Prints the table of README.md.
peers: $(READY)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check -r benchmarks/brokers/requirements.txt
	@PYTHONPATH=benchmarks $(BIN)/python -P -m brokers --rounds $(ROUNDS)

# What open pages of the console cost with QUEUES queues, and a hundred times as many jobs.
QUEUES ?= 10000
console: $(READY)
	@PYTHONPATH=benchmarks $(BIN)/python -P -m open_pages --queues $(QUEUES)

# A million jobs, 20 GB, 1,000 clients and the like, each with its pages and a new node: make sizes [CASES=dead] [SCALE=0.1].
SCALE ?= 1
sizes: $(READY)
	@PYTHONPATH=benchmarks $(BIN)/python -P -m sizes $(subst $(COMMA), ,$(CASES)) --scale $(SCALE)

# The agent of `penstock alloc` works off a million jobs on a simulated cluster: how long do its decisions take?
allocations: $(READY)
	@PYTHONPATH=benchmarks $(BIN)/python -P -m allocations

# Takes the pictures of README.md anew: they show a real cluster at work. That takes a minute.
pictures: $(EXTRAS)
	@PYTHONPATH=docs $(BIN)/python -P -m pictures

# Whole nodes and clients in a seeded world of faults: SEEDS seeds from FIRST_SEED on, by default from a number made of the
# commit's id. A failure prints its seed and its story.
SEEDS ?= 1000
sim: $(READY)
	PYTHONPATH=tests $(BIN)/python -P -m sim.run --seeds $(SEEDS) $(if $(FIRST_SEED),--first-seed $(FIRST_SEED))

# Can the simulation fail? Each planted bug has to be found.
mutants: $(READY)
	PYTHONPATH=tests $(BIN)/python -P -m sim.mutants

# Does `penstock simulate` find the mistakes of tests/testing/mistakes, and nothing in their repairs within SEEDS runs?
mistakes: $(READY)
	PENSTOCK_SEEDS=$(SEEDS) $(PYTEST) $(ENDLESS) tests/testing/test_simulation.py

# A test of these two may take hours; in all other runs it is ended after five minutes.
ENDLESS := -o faulthandler_timeout=0

# Hostile clients send FRAMES messages to a real daemon, beside an honest client: with and without users.
FRAMES ?= 300000
SEED   ?= 0
fuzz: $(READY)
	PYTHONPATH=tests $(BIN)/python -P -m fuzz.run --frames $(FRAMES) --seed $(SEED)

# New random examples for the tests that draw them; `make test` and `make check` repeat the same ones each time.
properties: $(READY)
	RANDOM_EXAMPLES=1 $(PYTEST) $(ENDLESS) tests/broker tests/peers tests/raft tests/client

# Real processes, also those of the examples, killed at random moments: PENSTOCK_ROUNDS kills with the dice of PENSTOCK_SEED; figures are printed.
soak: $(READY)
	PENSTOCK_ROUNDS=$${PENSTOCK_ROUNDS:-50} $(BIN)/pytest -q -s $(ENDLESS) -m slow tests/faults tests/cli/test_bench_jobs.py tests/released examples

# A new node clones MIB mebibytes from three others under load: how long it takes, and the longest gap meanwhile.
MIB ?= 1024
clone: $(READY)
	PYTHONPATH=tests $(BIN)/python -P -m faults.clone --mib $(MIB)

# One of three nodes loses its network while a gigabyte is published: how much the primary grows, and when the node is back.
cutoff: $(READY)
	PENSTOCK_FULL=1 $(BIN)/pytest -q -s $(ENDLESS) -m slow tests/faults/test_cut_off.py

# Data folders as power cuts could leave them, at IMAGES random moments, and a third as many of a cluster, twice: do
# daemons start on them, with all that they confirmed?
IMAGES ?= 100
powercuts: $(READY)
	PYTHONPATH=tests $(BIN)/python -P -m powercut.run --images $(IMAGES) --seed $(SEED)

# The packages of this version in dist/: checked, installed each into an empty environment, and tried there.
release: $(READY)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check -e ".[release]"
	rm -rf dist build
	$(BIN)/python -m build --outdir dist .
	$(BIN)/twine check --strict dist/*
	$(BIN)/pytest -q $(ENDLESS) tests/release tests/test_packaging.py tests/web/test_wheel.py

# What users install: the package with MPI and the console.
$(PACKAGE): pyproject.toml
	@test -n "$(PYTHON)" || { echo "make: no Python >= 3.11 found; name one: make PYTHON=/path/to/python3.11" >&2; exit 1; }
	@echo "setting up $(VENV) with $(PYTHON), which can take some minutes ..." >&2
	@$(BIN)/python -c '' 2>/dev/null || $(PYTHON) -m venv --clear $(VENV)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check --no-warn-script-location -e ".[mpi,web]"
	@touch $@

# With the tools of developers.
$(READY): $(PACKAGE)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check --no-warn-script-location -e ".[plot,dev]"
	@touch $@

$(EXTRAS): $(READY)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check -e ".[check]"
	@touch $@

# Tests of other projects that run here, too, and that their packages lack: see tests/others and tests/adapters.
$(SOURCES)/.ready: $(EXTRAS)
	@rm -rf $(SOURCES) && mkdir $(SOURCES)
	@$(BIN)/python -m pip download --quiet --quiet --disable-pip-version-check --no-deps --no-binary kombu,loky,mpi4py \
		--dest $(SOURCES) kombu==5.7.0 loky==3.7.0 mpi4py==4.1.2
	@cd $(SOURCES) && for each in *.tar.gz; do tar -xzf $$each; done
	@touch $@

# Snakemake does not go with all versions of the tools above: its packages have a folder of their own.
$(SNAKEMAKE)/.ready: $(EXTRAS) tests/adapters/snakemake.txt
	@rm -rf $(SNAKEMAKE)
	@$(BIN)/python -m pip install --quiet --quiet --disable-pip-version-check --no-deps --target $(SNAKEMAKE) -r tests/adapters/snakemake.txt
	@touch $@

clean:
	rm -rf $(VENV) build dist src/*.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
