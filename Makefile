# Run `make help` for a list of targets. All tools are in $(VENV), which is created on first use.
# Use another Python: make PYTHON=python3.13 VENV=.venv-3.13 check
PYTHON ?= python3
# Only make's command line overrides these, because an exported VENV usually belongs to another project.
VENV := .venv
ANSIBLE_VENV := .venv-ansible
RELEASE_VENV := .venv-release
DOCS_VENV := .venv-docs
# The Debian releases that packages are tested on.
RELEASES ?= bullseye bookworm trixie
# Target architectures for `make deb`: amd64, arm64 or both. The default is this machine's.
ARCHS ?=
# The Python version for `make test-portability`: the newest for which the pinned grpcio has a wheel.
TEST_PYTHON ?= 3.15
# Arguments for the target's program: make test ARGS="tests/unit -k tree", make run ARGS="--base-port 51052"
ARGS ?=
TARGET ?= *
SEED ?=
SEEDS ?=
SECONDS ?= 60
NODES ?=
KEY ?=

# The environments are installed without bytecode. Unless Python can cache it, every process recompiles all its imports.
unexport PYTHONDONTWRITEBYTECODE

PY := $(VENV)/bin/python
# ARGS="-n 0" runs the tests in one process.
PYTEST := -m pytest -n auto
READY := $(VENV)/.ready
RUN_READY := $(VENV)/.ready-to-run
ANSIBLE_READY := $(ANSIBLE_VENV)/.ready
RELEASE_READY := $(RELEASE_VENV)/.ready
DOCS_READY := $(DOCS_VENV)/.ready

# The parts of `make test-release`, the quickest first.
GATE := gate-fuzz gate-sign-in gate-archive gate-speed gate-faults gate-containers gate-packages gate-molecule
# The parts of `make test-all`. With `make test` and `make test-extended`, they run every test.
ALL_SUITES := test-portability test-cluster test-thorough test-fuzz test-faults test-sources test-archive test-recipes test-runtime test-hosts test-containers test-dist test-molecule
COVERED_TESTS := $(addprefix tests/,unit scenario property smoke simulation integration)
# Package tests that run on systemd hosts, and the subset that needs only one host.
HOST_TESTS := tests/packaging/test_?_*.py
ONE_HOST_TESTS := tests/packaging/test_[abcg]_*.py

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help run check format format-check lint lint-ansible lint-scripts types proto check-proto man docs deb dist release ansible molecule
.PHONY: test test-extended coverage test-portability test-cluster test-deb test-programs previous-release test-release test-all $(GATE) $(ALL_SUITES) bench sim faults fuzz audit lock clean

# `make help` lists these first, followed by every other target that has a `##` description.
EVERYDAY := run test check format test-cluster docs
DESCRIBE := awk -F ':.*\#\# ' '/^[a-z-]+:.*\#\# / { printf "  make %-16s %s\n", $$1, $$2 }'

help:
	@echo "Everyday targets:"
	@for target in $(EVERYDAY); do grep "^$$target:" Makefile; done | $(DESCRIBE)
	@printf '\nOther test suites:\n'
	@grep -v $(EVERYDAY:%=-e ^%:) Makefile | grep -e '^test-' -e '^gate-' | $(DESCRIBE)
	@printf '\nBuilds and tools:\n'
	@grep -v $(EVERYDAY:%=-e ^%:) -e '^test-' -e '^gate-' Makefile | $(DESCRIBE)

# The stamp is written last, so that an interrupted setup is repeated.
$(READY): $(RUN_READY)
	@PYTHON="$(PYTHON)" scripts/make_venv.sh $(VENV) --requirement requirements/dev.txt
	@touch $@

# Runtime dependencies only. The development tools are added in place, because `make run` may still be running.
$(RUN_READY): requirements/dev.txt pyproject.toml scripts/make_venv.sh
	@PYTHON="$(PYTHON)" scripts/make_venv.sh $(VENV) --constraint requirements/dev.txt --editable ".[gateway,archive,rules]"
	@touch $@

# The controller's environment. `replicad-cli import` needs the gateway extra, which includes what `erase` and `verify` need.
$(ANSIBLE_READY): requirements/ansible.txt requirements/dev.txt pyproject.toml scripts/make_venv.sh
	@echo "installing Ansible and replicad-cli takes about a minute"
	@PYTHON="$(PYTHON)" scripts/make_venv.sh $(ANSIBLE_VENV) --requirement requirements/ansible.txt \
	    --constraint requirements/dev.txt --editable ".[gateway]"
	@# ansible-core 2.19 imports DSA for its SSH agent, so every command would start with a deprecation warning.
	@echo 'import warnings; warnings.filterwarnings("ignore", "DSA is deprecated", module="ansible")' \
	    >"$$(echo $(ANSIBLE_VENV)/lib/python3*/site-packages)/ignore-dsa-warning.pth"
	@touch $@

$(RELEASE_READY): requirements/release.txt scripts/make_venv.sh
	@PYTHON="$(PYTHON)" scripts/make_venv.sh $(RELEASE_VENV) --requirement requirements/release.txt
	@touch $@

$(DOCS_READY): requirements/docs.txt scripts/make_venv.sh
	@PYTHON="$(PYTHON)" scripts/make_venv.sh $(DOCS_VENV) --requirement requirements/docs.txt
	@touch $@

build/linters/.ready: requirements/linters.conda.txt
	@rm -rf build/linters
	micromamba create --quiet --yes --prefix "$$PWD/build/linters" --channel conda-forge --file $<
	@touch $@

run: $(RUN_READY)  ## start a local three-node cluster with a guided tour; Ctrl-C stops it
	@$(PY) -m scripts.tour $(ARGS)

test: $(READY)  ## run the quick tests, about two minutes (ARGS="..." is passed to pytest)
	$(PY) $(PYTEST) --part=quick $(ARGS)

test-extended: $(READY)  ## run the other tests of `make check`, including property tests and simulations; seven minutes
	$(PY) $(PYTEST) --part=extended $(ARGS)

# Measuring slows every process down, which can fail tests that check response times. Python 3.14 and later avoid this.
coverage: $(READY)  ## report branch coverage under the tests of `make check` and `make test-cluster` (or ARGS); 30 minutes
	rm -rf build/coverage
	$(PY) -m coverage run $(PYTEST) --timeout=600 $(or $(ARGS),$(COVERED_TESTS)); status=$$?; \
	    $(PY) -m coverage combine --quiet && $(PY) -m coverage report && $(PY) -m coverage html && exit $$status

test-portability:  ## run the tour and the tests of `make check` on the newest Python, unprivileged; needs micromamba
	ARGS="$(ARGS)" scripts/test_portability.sh $(TEST_PYTHON)

test-cluster: $(READY)  ## run the integration tests with real clusters
	$(PY) $(PYTEST) tests/integration $(ARGS)

test-deb: $(READY) deb  ## test the Debian packages on one host with Debian 12; needs root
	scripts/apt_install.sh strace
	packaging/make-test-images.sh bookworm
	$(PY) -m pytest -m packaging -k bookworm $(ONE_HOST_TESTS) $(ARGS)

# The Go packages match docs/use/other-languages.md. npm may have been installed without apt.
test-programs:  ## install the external programs that optional tests require; needs root on Debian
	scripts/apt_install.sh curl jq nginx-light faketime prometheus chromium chromium-driver fonts-dejavu-core \
	    golang-go golang-google-grpc-dev golang-github-golang-protobuf-1-5-dev protoc-gen-go protoc-gen-go-grpc \
	    golang-golang-x-mod-dev openssh-server openssh-client sudo systemd iproute2 procps
	scripts/unpack_rsyslog.sh
	command -v npm >/dev/null || scripts/apt_install.sh npm

# The upgrade tests are skipped in a clone without the previous release, so the gate would pass without them.
previous-release:
	@packaging/previous-release.sh >/dev/null

test-release: previous-release test-programs  ## run the gate-* targets, which a release needs besides .ci/run; needs root and micromamba
	@scripts/run_suites.sh $(GATE)

# Without atheris, whose instrumentation takes a quarter of a minute for each parser.
gate-fuzz:  ## fuzz each parser briefly with a fixed seed
	$(MAKE) fuzz SECONDS=120 SEED=1 ARGS=--plain

gate-sign-in:  ## sign in by group through oauth2-proxy
	$(MAKE) test-recipes ARGS="-k test_single_sign_on"

gate-archive:  ## restore a cluster from an archive in MinIO
	$(MAKE) test-archive ARGS="-k 'test_bucket.py and restore'"

gate-speed: previous-release $(READY) deb  ## compare the packaged write speed with the previous release; needs an idle machine
	scripts/apt_install.sh wrk
	packaging/build-previous.sh
	$(PY) -m benchmarks compare $(foreach dir,deb-previous deb,build/$(dir)/replicad-runtime_*_$$(dpkg --print-architecture).deb) \
	    -- --size 100 --seconds 4s --messages 50000 $(addprefix --workload=,W1 W2 W6 W7 W8/64 W9)

gate-faults: previous-release test-faults  ## run real clusters under network, disk and clock faults

gate-containers:  ## test the container image
	$(MAKE) test-containers ARGS="-k 'not container_build and not podman'"

gate-packages: previous-release  ## test the packages on the oldest and the newest Debian
	$(MAKE) test-hosts ARGS="-k '$(firstword $(RELEASES)) or $(lastword $(RELEASES))'"

gate-molecule: previous-release  ## upgrade, recover and import on a schedule with Ansible
	$(MAKE) test-molecule ARGS="imports recovery upgrade"

test-all: test-programs  ## run test-portability, test-cluster and the next eleven targets, for several hours; needs root
	@scripts/run_suites.sh $(ALL_SUITES)

test-thorough: $(READY)  ## run the slow tests, and the property tests with more examples
	$(PY) $(PYTEST) -m "slow or hypothesis" --hypothesis-profile=thorough --ignore=tests/fuzz tests $(ARGS)

test-fuzz: $(READY)  ## fuzz all parsers with fixed seeds
	$(PY) $(PYTEST) --hypothesis-profile=thorough tests/fuzz $(ARGS)

test-faults: $(READY)  ## inject faults into real nodes with fixed seeds; needs root
	scripts/apt_install.sh iproute2 iptables e2fsprogs strace faketime
	$(PY) $(PYTEST) tests/faults $(ARGS)

test-sources: $(READY)  ## test the gateway with real log shippers, crashes and a faulty proxy; needs root
	PYTHON="$(PYTHON)" scripts/install_shippers.sh
	$(PY) $(PYTEST) tests/third_party/sources $(ARGS)

test-archive: $(READY)  ## test the archive with MinIO, query engines and crashes; needs root and micromamba
	PYTHON="$(PYTHON)" scripts/install_engines.sh
	$(PY) $(PYTEST) tests/third_party/archive $(ARGS)

test-recipes: $(READY)  ## test the transactional outbox, single sign-on and security alert guides; needs root and micromamba
	PYTHON="$(PY)" scripts/install_recipes.sh
	$(PY) $(PYTEST) tests/third_party/recipes $(ARGS)

test-runtime: $(READY) deb  ## run the tests of `make check` (or ARGS) on the bundled Python runtime
	scripts/test_runtime.sh $(VENV) $(ARGS)

test-hosts: $(READY) dist  ## test the Debian packages on hosts with Debian 11, 12 and 13; needs root and micromamba
	scripts/apt_install.sh strace
	scripts/install_engines.sh minio
	packaging/make-test-images.sh $(RELEASES)
	! packaging/previous-release.sh >/dev/null || packaging/build-previous.sh
	$(PY) $(PYTEST) -m packaging $(HOST_TESTS) $(ARGS)

test-containers: $(READY) dist  ## test the container image and compose.yaml; needs root
	$(PY) -m pytest -m packaging tests/packaging/test_containers.py $(ARGS)

test-dist: $(READY) dist  ## test the tutorial, the wheel, the Ansible collection, lintian, arm64 and reproducibility; needs root
	scripts/apt_install.sh prometheus
	packaging/make-test-images.sh $(RELEASES)
	$(PY) $(PYTEST) -m packaging tests/packaging --ignore-glob='$(HOST_TESTS)' --ignore=tests/packaging/test_containers.py $(ARGS)

test-molecule: molecule  ## run the Molecule scenarios (select with ARGS="default rotation"); needs root and micromamba
ifneq ($(strip $(ARGS)),default)
	packaging/make-test-images.sh $(RELEASES)
endif
	PATH="$(abspath $(ANSIBLE_VENV))/bin:$$PATH" RELEASES="$(RELEASES)" scripts/test_molecule.sh $(ARGS)

check: format-check lint types check-proto test test-extended  ## check formatting, lint and types, then run the quick and extended tests

format: $(READY)  ## format the code
	$(PY) -m ruff format
	$(PY) -m ruff check --fix

format-check: $(READY)
	$(PY) -m ruff format --check

lint: $(READY)
	$(PY) -m ruff check
	$(VENV)/bin/lint-imports pyproject.toml

types: $(READY)
	$(PY) -m mypy

proto: $(READY)  ## generate the Python modules from proto/
	$(PY) scripts/generate_proto.py

man: $(READY)  ## generate the man pages in build/man
	$(PY) scripts/generate_man.py build/man

docs: $(DOCS_READY)  ## build the documentation site in build/docs; fails on warnings and broken links
	$(DOCS_VENV)/bin/python -m scripts.docs_site

check-proto: $(READY)  ## check that the generated code is up to date
	$(PY) scripts/generate_proto.py --check

deb:  ## build the Debian packages in build/deb, about two minutes (ARCHS="amd64 arm64" for both architectures)
	@packaging/build-deb.sh $(ARCHS)

dist: $(RELEASE_READY)  ## build all release artifacts from HEAD in dist (KEY=FINGERPRINT signs them)
	PATH="$(abspath $(RELEASE_VENV))/bin:$$PATH" KEY="$(KEY)" packaging/build-release.sh

release:  ## check that the last commit is a tagged release, and build it in dist
	packaging/check-release.sh
	$(MAKE) --no-print-directory dist

ansible: $(ANSIBLE_READY)  ## install Ansible, Molecule and replicad-cli in .venv-ansible, about a minute

molecule:  ## prepare the packages, tools and host image for `molecule test`, about four minutes; needs root
	@echo "preparing Molecule takes about four minutes the first time"
	@$(MAKE) --no-print-directory --jobs=$$(nproc) deb ansible
	@packaging/make-test-images.sh bookworm >/dev/null
	@echo "ready; now run:  . $(ANSIBLE_VENV)/bin/activate && molecule test"

# ansible-lint needs the other programs of its environment on PATH.
lint-ansible: $(ANSIBLE_READY)  ## run yamllint and ansible-lint
	cd ansible && PATH="$(abspath $(ANSIBLE_VENV))/bin:$$PATH" yamllint --strict . ../.config ../deploy
	cd ansible && PATH="$(abspath $(ANSIBLE_VENV))/bin:$$PATH" ANSIBLE_CONFIG=../ansible.cfg ansible-lint --offline

# SC2016 objects to every script that is quoted for another shell.
# actionlint checks the scripts in the workflows only if shellcheck is on PATH.
lint-scripts: build/linters/.ready  ## lint the JavaScript, the shell scripts and the GitHub workflows; needs micromamba
	build/linters/bin/biome lint --config-path=.config/biome.jsonc --error-on-warnings $$(git ls-files '*.js')
	build/linters/bin/shellcheck --external-sources --exclude=SC2016 \
	    $$(git grep -lE '^#(!.*[/ ](ba)?sh\b| shellcheck shell)' -- ':!*.md' ':!*.py')
	PATH="$$PWD/build/linters/bin:$$PATH" actionlint .github/workflows/*.yml

bench: $(READY)  ## benchmark a three-node cluster (ARGS=--help lists the other benchmarks and options)
	$(PY) -m benchmarks $(ARGS)

sim: $(READY)  ## simulate clusters: SECONDS=60 or SEEDS=2000; SEED=8123 repeats a run [NODES=5]
	$(PY) -m tests.simulation $(if $(SEED),--seed $(SEED),$(if $(SEEDS),--seeds $(SEEDS),--seconds $(SECONDS))) \
	    $(if $(NODES),--nodes $(NODES)) $(ARGS)

faults: $(READY)  ## inject faults into real nodes: SECONDS=300 [SEED=8123] [NODES=5]; needs root, strace, faketime
	$(PY) -m tests.faults --seconds $(SECONDS) $(if $(SEED),--seed $(SEED)) $(if $(NODES),--nodes $(NODES)) $(ARGS)

fuzz: $(READY)  ## fuzz the parsers: SECONDS=60 [TARGET="wire.*"] [SEED=8123]; TARGET=port fuzzes a running cluster
	$(PY) -m tests.fuzz --seconds $(SECONDS) --target "$(TARGET)" $(if $(SEED),--seed $(SEED)) $(ARGS)

audit: $(READY)  ## check the pinned requirements for conflicts and known vulnerabilities
	scripts/audit.sh $(VENV)

lock:  ## update requirements/ to the newest compatible releases, and raise the package revision
	PYTHON="$(PYTHON)" scripts/lock.sh

clean:  ## remove all build products and environments
	. scripts/environments.sh && remove_envs "$(VENV)" "$(ANSIBLE_VENV)" "$(RELEASE_VENV)" "$(DOCS_VENV)"
	rm -rf build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find replicad tests scripts benchmarks -name __pycache__ -type d -prune -exec rm -rf {} +
