# SPDX-License-Identifier: Apache-2.0
# The Makefile's virtual environments, and its tests on other interpreters and systems.

# The versions that CPython's own suites run on, oldest first. "t" is the build without the GIL.
OTHERS := 3.11 3.12 3.13 3.14 3.14t 3.15
OLDEST := $(firstword $(OTHERS))
NEWEST := $(lastword $(OTHERS))
ENDS := $(OLDEST) $(NEWEST)
# A part of `make compat` has the oldest and the newest interpreter, and at most one of those between them.
INTERPRETERS := $(if $(PART),$(ENDS) $(word $(PART),$(filter-out $(ENDS),$(OTHERS))),$(OTHERS))
# The version that a new $(VENV) is made of. Without one, .ci/find-python chooses.
CPYTHON :=
# The version in $(VENV). Only recipes may use it, since the environment may not exist before.
RUNNING = $(shell $(PYTHON) -c "import sys; print('%d.%d%s' % (*sys.version_info[:2], sys.abiflags))")
# How a stage ends if the machine lacks its interpreter or Wine: only CI fails.
IF_MISSING := $(if $(CI),false,true)
missing = echo "$@: CPython $1 is not on this machine, so it was not tried"; $(IF_MISSING)
# Tests import few of the installed modules, and those are compiled on first use.
INSTALL := -m pip install --quiet --disable-pip-version-check --no-compile
PIP := $(PYTHON) $(INSTALL)
PINNED := --constraint constraints.txt
# The plugins of pytest beside which ours is tested, and a release of xdist that is too old for gevent and eventlet.
PLUGINS := tests/dthreading/testing/plugin/plugins.txt
OLD_XDIST := pytest-xdist==3.6.1
LOWEST := .venv-lowest
INSTALL_LOWEST := $(PYTHON) -m uv --quiet --no-config pip install --python $(LOWEST) --resolution lowest-direct
# conda-forge's builds lack CPython's suites, and borrow those of the default interpreter.
BORROW = --borrow-suites=$$(.ci/find-python)
# How many interpreters run CPython's suites at once. Those assume that a thread gets its turn soon.
SUITES := 3

.PHONY: test-versions test-interrupts test-lowest test-portable test-windows compat compat-running

$(PYTHON):
	@found=$$(.ci/find-python $(CPYTHON)) || { \
	    echo "No CPython 3.11 or later that can make virtual environments was found (Debian: apt install python3-venv)" >&2; \
	    exit 1; }; \
	echo "Creating a virtual environment in $(VENV) ..."; $$found -m venv $(VENV)

# Each of these files records an installation, which is repeated when pyproject.toml changes.
$(VENV)/.product: pyproject.toml | $(PYTHON)
	@echo "Installing dthreading and msgpack ..."
	@$(PIP) --editable .
	@touch $@

$(VENV)/.with-%: pyproject.toml constraints.txt | $(PYTHON)
	@echo "Installing dthreading with its '$*' extra ..."
	@$(PIP) $(PINNED) --editable '.[$*]'
	@touch $@

$(READY): $(VENV)/.with-test $(VENV)/.with-dev $(PLUGINS)
	@$(PIP) --upgrade --no-deps --target $(VENV)/pytest-plugins -r $(PLUGINS)
	@$(PIP) --upgrade --no-deps --target $(VENV)/old-xdist $(OLD_XDIST)
	@touch $@

# The pinned packages are for the tests beside other plugins. They come first, since eventlet brings the pinned
# dnspython. The plugins come without their pinned pytest, which would hide the lowest one.
$(LOWEST)/.ready: pyproject.toml constraints.txt $(PLUGINS) | $(PYTHON)
	@echo "Installing dthreading with the lowest versions of its libraries in $(LOWEST) ..."
	@$(PIP) $(PINNED) uv
	@$(FOUND) -m venv --clear --without-pip $(LOWEST)
	@$(INSTALL_LOWEST) $(PINNED) eventlet gevent typing_extensions
	@$(INSTALL_LOWEST) --reinstall --editable '.[server,test]'
	@$(INSTALL_LOWEST) --target $(LOWEST)/dns-client --requirements pyproject.toml --extra dns
	@grep -v '^pytest==' $(PLUGINS) | $(INSTALL_LOWEST) --no-deps --target $(LOWEST)/pytest-plugins -r -
	@$(INSTALL_LOWEST) --no-deps --target $(LOWEST)/old-xdist $(OLD_XDIST)
	@touch $@

.venv-%/.ready: pyproject.toml constraints.txt
	[ -x .venv-$*/bin/python ] || $(FOUND) -m venv .venv-$*
	.venv-$*/bin/python $(INSTALL) $(PINNED) --editable . ipython pytest pytest-timeout
	@touch $@

test-on-%: ## run `make test` on that CPython: make test-on-3.14, or test-on-3.14t for its build without the GIL
	@if .ci/find-python $* >/dev/null; then \
	    echo "make test on CPython $*" && \
	    $(MAKE) test $(if $(filter $*,$(NEWEST)),test-interrupts) VENV=.venv-$* CPYTHON=$*; \
	else $(call missing,$*); fi

test-versions: | $(PYTHON) ## do that on the oldest and the newest CPython, unless .venv is made of it
	@$(MAKE) --keep-going $(addprefix test-on-,$(filter-out $(RUNNING),$(ENDS)))

test-interrupts: $(VENV)/.with-test
	$(PYTEST) -n $(TESTERS) -m "not deep" --skip-quick $(call suite,interrupts)

# Old releases have no wheels for a new CPython. If .venv is made of the oldest, that build may be an optimised one.
# The time zone is UTC+13:45, since CI's own is UTC. This notation needs no tzdata.
test-lowest: | $(PYTHON) ## run `make test` and the tests beside other plugins with the lowest versions of our libraries
	@if found=$(if $(filter $(OLDEST),$(RUNNING)),$(PYTHON),$$(.ci/find-python $(OLDEST))); then \
	    $(MAKE) $(LOWEST)/.ready FOUND=$$found && \
	    TZ=FAR-13:45 $(LOWEST)/bin/python -m pytest -p tests.progress -n $(JOBS) -m "not deep" $(QUICK) && \
	    $(LOWEST)/bin/python -m pytest -p tests.progress -n $(TESTERS) $(call suite,libraries) && \
	    PYTHONPATH=$(CURDIR)/$(LOWEST)/dns-client $(LOWEST)/bin/python -m pytest -q $(call suite,dns-client); \
	else $(call missing,$(OLDEST)); fi

test-portable: $(VENV)/.with-test ## run the tests for macOS on Linux, with the features of Linux hidden
	$(PYTHON) -m tests.system.laptops.portable -m pytest -q -n $(TESTERS) -m "not deep" $(LAPTOPS) \
	    @.ci/client-tests-unix.txt tests/system/processes/test_fork.py

# With the exit code 77, .ci/wine has said what this machine lacks.
test-windows: | $(PYTHON) ## run the tests for Windows under Wine
	.ci/wine -m pytest -q -n $(JOBS) -m "not deep" -p no:cacheprovider $(ROTATION) \
	    $(LAPTOPS) @.ci/client-tests.txt || { [ $$? -eq 77 ] && $(IF_MISSING); }

# The running interpreter's suites use durable replicas. Some suites of other interpreters start hundreds of threads, so
# those use a group in their own process, and only the lock suites use replicas.
compat: $(READY) ## run CPython's own suites on each installed interpreter
	@$(MAKE) --jobs $(SUITES) --output-sync compat-running $(INTERPRETERS:%=compat-on-%)

compat-running: $(READY)
	$(PYTHON) -m pytest compat/stdlib $(BORROW)

compat-on-%: $(READY)
	@if [ $* = $(RUNNING) ]; then \
	    echo "compat: CPython $* is the running one"; \
	elif found=$$(.ci/find-python $*); then \
	    $(MAKE) .venv-$*/.ready FOUND=$$found && \
	    echo "compat on CPython $*" && \
	    .venv-$*/bin/python -m pytest -q compat/stdlib --group local $(BORROW) && \
	    .venv-$*/bin/python -m pytest -q compat/stdlib/test_locks.py -k Shared --group memory $(BORROW) && \
	    .venv-$*/bin/python -m pytest -q -m "not deep" $(if $(filter $*,$(ENDS)),--skip-quick) \
	        $(filter-out $(if $(filter $*,$(NEWEST)),$(addsuffix /%,$(call suite,interrupts))),$(call suite,interpreters)); \
	else $(call missing,$*); fi
