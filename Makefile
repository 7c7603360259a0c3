# SPDX-License-Identifier: Apache-2.0
# `make demo` and `make test` do all the set-up that they need: a virtual environment in .venv, filled by pip.

VENV   := .venv
PYTHON := $(VENV)/bin/python
READY  := $(VENV)/.ready
# The other interpreters that the standard library's own suites run on, where they are found; t: without the GIL.
OTHERS := 3.11 3.12 3.13 3.14 3.14t 3.15
# Our own tests of what depends on the interpreter, which run on each of them.
OF_INTERPRETERS := \
    tests/dthreading/_client/process/test_interpreter.py \
    tests/dthreading/_client/naming/test_bytecode.py \
    tests/dthreading/_client/naming/test_names.py \
    tests/dthreading/_client/local/test_locks.py \
    tests/dthreading/_client/local/test_migration.py \
    tests/dthreading/_client/local/test_migration_interleavings.py \
    tests/dthreading/_client/primitives/test_read_write_lock.py \
    tests/dthreading/asyncio/test_migration.py \
    tests/replicas/classes/test_idioms.py \
    tests/replicas/classes/test_tables.py \
    tests/system/objects/test_class_versions.py
# Processes that compute side by side, and that run tests of which many wait for other processes.
JOBS    := 2
TESTERS := 3
# How long `make sim` and each part of `make nemesis` go on, and how many worlds `make mutants` tries for each bug.
MINUTES := 5
SEEDS   := 200
# How many states `make crashes` opens.
STATES := 1000000

# What most goals of tests run: a line every few seconds says how far it is.
PYTEST := $(PYTHON) -m pytest -p tests.progress

.PHONY: demo test test-deep check format lint types unit deep sim nemesis mutants crashes compat compat-running compat-others bench package clean help

help:
	@echo "make demo     index the standard library's words: plainly, on three replicas under fire, and with nothing configured"
	@echo "make test     whether all is well on this machine: the shape of the code, unit and system tests, CPython's own suites"
	@echo "make test-deep  what finds the same on any machine, and takes longer: worlds, planted bugs, crashes, other Pythons"
	@echo "make check    the quick part: format, lint, types, the shape of the code"
	@echo "make sim      simulated worlds on all cores, with a summary: make sim MINUTES=60"
	@echo "make nemesis  real clients on real replicas while both are harmed, MINUTES for each fault and size of group"
	@echo "make mutants  plant bugs and count the simulated worlds until each is caught: make mutants SEEDS=200"
	@echo "make crashes  open what a power cut at any moment may leave of a storage: make crashes STATES=1000000"
	@echo "make compat   CPython's own suites for threading and queue, on each interpreter found"
	@echo "make bench    the measurable promises, measured; BENCH=--quick for a minute of it, BASE=REV against another revision"
	@echo "make clean    remove everything that was built or installed here"

# pip reads pyproject.toml, so its date decides whether the environment is up to date.
$(READY): pyproject.toml tests/dthreading/testing/plugin/plugins.txt
	@found=$$(.ci/find-python) || { \
	    echo "No CPython 3.11 or later that can make virtual environments was found (Debian: apt install python3-venv)" >&2; \
	    exit 1; }; \
	[ -x $(PYTHON) ] || $$found -m venv $(VENV)
	$(PYTHON) -m pip install --quiet --disable-pip-version-check --editable '.[dev]'
	$(PYTHON) -m pip install --quiet --disable-pip-version-check --upgrade --no-deps --target $(VENV)/pytest-plugins -r tests/dthreading/testing/plugin/plugins.txt
	@touch $(READY)

demo: $(READY)
	$(PYTHON) examples/demo.py

test: check unit compat-running

test-deep: deep compat-others

check: format lint types
	$(PYTHON) -m pytest -q tests/project/test_architecture.py tests/project/test_code_style.py

format: $(READY)
	$(PYTHON) -m ruff format --check .

lint: $(READY)
	$(PYTHON) -m ruff check .

types: $(READY)
	$(PYTHON) -m mypy

unit: $(READY)
	$(PYTEST) -n $(TESTERS) -m "not deep" tests

deep: $(READY)
	$(PYTEST) -n $(JOBS) -m deep tests

sim: $(READY)
	$(PYTHON) -m tests.faults.sim --minutes $(MINUTES) --jobs $(JOBS)

nemesis: $(READY)
	$(PYTHON) -m tests.faults.nemesis --minutes $(MINUTES)

mutants: $(READY)
	$(PYTHON) -m tests.faults.mutants --seeds $(SEEDS) --jobs $(JOBS)

crashes: $(READY)
	$(PYTHON) -m tests.replicas.storage.crashes --states $(STATES)

# Durable replicas under the running interpreter. What others bring is other suites, and some of those have hundreds of
# threads: they speak to a group in their own process, and only those of the locks to replicas.
compat: compat-running compat-others

compat-running: $(READY)
	$(PYTHON) -m pytest compat

compat-others: $(READY)
	@$(MAKE) --no-print-directory --jobs $(JOBS) --output-sync $(OTHERS:%=compat-on-%)

compat-on-%: $(READY)
	@if [ $* = $$($(PYTHON) -c "import sys; print('%d.%d%s' % (*sys.version_info[:2], sys.abiflags))") ]; then \
	    echo "compat: CPython $* is the running one"; \
	elif found=$$(.ci/find-python $*); then \
	    $(MAKE) --no-print-directory .venv-$*/.ready FOUND=$$found && \
	    echo "compat on CPython $*" && \
	    .venv-$*/bin/python -m pytest -q compat/stdlib --group local --borrow-suites=$(PYTHON) && \
	    .venv-$*/bin/python -m pytest -q compat/stdlib/test_locks.py -k Shared --group memory --borrow-suites=$(PYTHON) && \
	    .venv-$*/bin/python -m pytest -q -m "not deep" $(OF_INTERPRETERS); \
	else \
	    echo "compat: CPython $* is not on this machine, so it was not tried"; \
	fi

.venv-%/.ready: pyproject.toml
	[ -x .venv-$*/bin/python ] || $(FOUND) -m venv .venv-$*
	.venv-$*/bin/python -m pip install --quiet --disable-pip-version-check --editable . pytest pytest-timeout
	@touch $@

bench: $(READY)
	$(PYTHON) -m benchmarks $(if $(BASE),--base $(BASE)) $(BENCH)

clean:
	rm -rf .venv .venv-* build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find dthreading replicas tests compat examples benchmarks -name __pycache__ -type d -prune -exec rm -rf {} +
