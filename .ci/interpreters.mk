# SPDX-License-Identifier: Apache-2.0
# The Makefile's virtual environments, and its tests on other interpreters and systems.

# The build without the GIL. conda-forge has none of 3.15.
FREE_THREADED := 3.14t
# How a stage ends if the machine lacks its interpreter or Wine: only CI fails.
IF_MISSING := $(if $(CI),false,true)
# Tests import few of the installed modules, and those are compiled on first use.
INSTALL := -m pip install --quiet --disable-pip-version-check --no-compile
PIP := $(PYTHON) $(INSTALL)
PINNED := --constraint constraints.txt
# The plugins of pytest beside which ours is tested, and a release of xdist that is too old for gevent and eventlet.
PLUGINS := tests/dthreading/testing/plugin/plugins.txt
OLD_XDIST := pytest-xdist==3.6.1
LOWEST := .venv-lowest
INSTALL_LOWEST := $(PYTHON) -m uv --quiet --no-config pip install --python $(LOWEST) --resolution lowest-direct
NO_GIL := .venv-$(FREE_THREADED)
# That interpreter cannot run the source as it is, so it gets a translated copy. It has no lazy imports to test.
NO_GIL_COPY := build/for-3.14/no-gil
NO_GIL_PYTEST := cd $(NO_GIL_COPY) && $(CURDIR)/$(NO_GIL)/bin/python -m pytest -q

.PHONY: test-no-gil test-lowest test-portable test-windows compat

$(PYTHON):
	@found=$$(.ci/find-python) || { \
	    echo "No CPython 3.15 or later that can make virtual environments was found" >&2; \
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
	@$(PYTHON) -m venv --clear --without-pip $(LOWEST)
	@$(INSTALL_LOWEST) $(PINNED) eventlet gevent typing_extensions
	@$(INSTALL_LOWEST) --reinstall --editable '.[server,test]'
	@$(INSTALL_LOWEST) --target $(LOWEST)/dns-client --requirements pyproject.toml --extra dns
	@grep -v '^pytest==' $(PLUGINS) | $(INSTALL_LOWEST) --no-deps --target $(LOWEST)/pytest-plugins -r -
	@$(INSTALL_LOWEST) --no-deps --target $(LOWEST)/old-xdist $(OLD_XDIST)
	@touch $@

$(NO_GIL)/.ready: pyproject.toml constraints.txt
	$$(.ci/find-python $(FREE_THREADED)) -m venv $(NO_GIL)
	$(NO_GIL)/bin/python $(INSTALL) $(PINNED) --ignore-requires-python --editable $(NO_GIL_COPY) \
	    ipython pytest pytest-timeout
	@touch $@

test-no-gil: | $(PYTHON) ## run CPython's suites of locks, and the tests that depend on the interpreter, without the GIL
	@if .ci/find-python $(FREE_THREADED) >/dev/null; then \
	    $(PYTHON) .ci/for-3.14 $(NO_GIL_COPY) && $(MAKE) $(NO_GIL)/.ready && \
	    ($(NO_GIL_PYTEST) compat/stdlib/test_locks.py --group memory) && \
	    ($(NO_GIL_PYTEST) -m "not deep" $(filter-out %/test_lazy_imports.py,$(call suite,interpreters))); \
	else echo "$@: CPython $(FREE_THREADED) is not on this machine, so it was not tried"; $(IF_MISSING); fi

# The client's tests include those marked `slow`, and those of the wire format, which has the server's certificates.
test-lowest: $(LOWEST)/.ready ## run the client's tests and those beside other plugins with the lowest versions of our libraries
	$(FAR_ZONE) $(LOWEST)/bin/python -m pytest -p tests.progress -n $(JOBS) -m "not deep" \
	    --ignore-glob 'tests/replicas/*' $(QUICK)
	$(LOWEST)/bin/python -m pytest -p tests.progress -n $(TESTERS) $(call suite,libraries)
	PYTHONPATH=$(CURDIR)/$(LOWEST)/dns-client $(LOWEST)/bin/python -m pytest -q $(call suite,dns-client)

test-portable: $(VENV)/.with-test ## run the tests for macOS on Linux, with the features of Linux hidden
	$(PYTHON) -m tests.system.laptops.portable -m pytest -q -n $(TESTERS) -m "not deep" $(LAPTOPS) \
	    @.ci/client-tests-unix.txt tests/system/processes/test_fork.py

# With the exit code 77, .ci/wine has said what this machine lacks.
test-windows: | $(PYTHON) ## run the tests for Windows under Wine
	.ci/wine -m pytest -q -n $(JOBS) -m "not deep" -p no:cacheprovider $(ROTATION) \
	    $(LAPTOPS) @.ci/client-tests.txt || { [ $$? -eq 77 ] && $(IF_MISSING); }

# The tests of many threads make 100,000 calls each, so they use a group in their own process.
compat: $(READY) ## run CPython's own suites against dthreading
	$(PYTHON) -m pytest $(ROTATION) compat/stdlib -k "not many_threads"
	$(PYTHON) -m pytest compat/stdlib -k many_threads --group local
