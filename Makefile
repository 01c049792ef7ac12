# `make help` lists the targets. Start with `make demo` and `make test`.

GO      ?= go
GOTEST  ?= $(GO) test
TOOL    := $(GO) tool -modfile=tools/go.mod
FUZZ    ?= 20s
KILLS   ?= all
HOURS   ?= 1000
EVERY   ?= 1
BUGS    ?= sample
TESTS   ?= sample
RELEASES = $(shell awk '/^[0-9]/ { print $$1 }' RELEASES)
FROM    ?= $(lastword $(RELEASES))
# Tests of real daemons need root and real time. They belong to test-root, and not to the unit tests.
NATIVE   = ^TestNative
UNIT     = $$($(GO) list ./... | grep -v -e /systemtest -e '/drivers/samba$$')
# Crash sweeps belong to sweep, and not to the unit tests.
SWEEPS   = (Crash|FullDisk)Sweep
SWEPT    = $(call packages_with,Test\w*$(SWEEPS))
MODULES  = . bench/suite systemtest/browser
SCRIPTS  = $$(git grep -lE '^\#!.*sh$$'; git ls-files '*.sh')

# packages_with lists the packages that have a test whose name starts with the pattern.
packages_with = $$(grep -rlE --include='*_test.go' --exclude-dir='.?*' '^func $(1)' . | sed 's|/[^/]*$$||' | sort -u)

# Random tests have fixed seeds. SEED replaces all of them.
export CAIRN_SEED ?= $(or $(SEED),1)
export RAPID_SEED ?= $(or $(SEED),1)
# The trace of a panic names the seed of its history.
test race histories replay-virtual: export GODEBUG ?= tracebacklabels=1

# Everything compiles as a release does, so the tests run the code that users get, and each target
# reuses the work of the others. Releases have no DWARF, so the compiler need not generate it; for a
# debugger, build with RELEASE_FLAGS=. lint runs vet.
export CGO_ENABLED := 0
COMPILE_FLAGS := -trimpath -gcflags=all=-dwarf=false -ldflags=-w
export GOFLAGS := $(COMPILE_FLAGS) -vet=off -buildvcs=false
RELEASE_FLAGS ?= $(COMPILE_FLAGS)
build: GOFLAGS := $(RELEASE_FLAGS)
# The compiler and the unit tests are faster if they collect garbage less often.
build test race sweep bugs histories: export GOGC ?= 300

.PHONY: all help build packages packages-test guest-test image release apt-test kubernetes-tools test-kubernetes bench-kubernetes kubernetes-suite demo test test-all test-root race lint lint-go lint-api lint-scripts lint-workflows lint-console sweep system system-servers console-test upgrade chaos costs month failpoints histories replay-virtual virtual operations lasting lasting-pairs lasting-real two-servers two-servers-real two-servers-pauses bugs lab lab-test reboots-test lab-sweep lab-bench lab-shell record bench bench-check bench-ceph bench-shares bench-snapshots scale fuzz smbtorture smbtorture-mirrored openstack tempest tempest-mirrored tempest-writable generate clean FORCE

all: build

help: ## list the targets
	@awk -F ':.* ## ' '/^[a-z%-]+:.* ## / { printf "%-14s %s\n", $$1, $$2 }' Makefile

build: ## build bin/cairn and bin/cairn-demo
	$(GO) build -o bin/ ./cmd/...

packages: ## build deb, rpm and tar in bin/packages; ARCH selects amd64 or arm64
	deploy/packages/build $(ARCH)

image: build ## build the image of the CSI driver as bin/cairn-image.tar; IMAGE is its name
	deploy/kubernetes/image bin/cairn bin/cairn-image.tar $(IMAGE)

release: ## build the signed apt repository and the image in RELEASE_DIR; needs SIGNING_KEY and APT_URL
	@deploy/packages/release '$(or $(RELEASE_DIR),bin/release)' '$(SIGNING_KEY)' '$(APT_URL)' $(IMAGE)

apt-test: ## install and upgrade the deb from a signed repository with apt (root)
	deploy/packages/build "$$(dpkg --print-architecture)"
	deploy/packages/test-repository bin/packages/cairn_*.deb

kubernetes-tools: ## download Kubernetes and build its sidecars, once (needs micromamba)
	deploy/kubernetes/test/cluster prepare

test-kubernetes: build ## test the CSI driver on a real Kubernetes (root); RUN selects tests
	$(GOTEST) -v -count=1 -timeout 40m -tags kubernetes -run '$(RUN)' -skip '^TestExternalSuite$$' ./deploy/kubernetes/test

bench-kubernetes: build ## measure the binding of claims and the start of a pod (root)
	$(GO) test -v -count=1 -timeout 40m -tags kubernetes -run '^$$' -bench . -benchtime 1x ./deploy/kubernetes/test

kubernetes-suite: build ## run Kubernetes' own storage suite against the CSI driver (root)
	CAIRN_KUBERNETES_SUITE=1 $(GO) test -v -count=1 -timeout 3h -tags kubernetes -run '^TestExternalSuite$$' ./deploy/kubernetes/test

packages-test: build ## test the deb and its installation page under a real systemd (root); DEBIAN=trixie for Debian 13, or mixed
	deploy/packages/build "$$(dpkg --print-architecture)"
	deploy/packages/test

guest-test: build ## run guests under libvirt on real systemd (root); PARTS selects pair, three or disks
	deploy/packages/build "$$(dpkg --print-architecture)"
	for part in $(or $(PARTS),disks pair three); do deploy/packages/test guest-$$part || exit; done

demo: build ## start three servers, kill the leader and a storage node, and verify every byte
	bin/cairn-demo

# One package more than there are processors uses the time in which others wait for the disk.
test: ## run the unit tests; UNIT selects packages
	$(GOTEST) -p $$(($$(nproc) + 1)) -timeout 20m -skip '$(NATIVE)|$(SWEEPS)' $(UNIT)
	cd tools && $(GOTEST) ./ci

test-all: ## run every check at full depth, with a new seed unless SEED is set (root, several hours)
	@seed=$(or $(SEED),$$(($$(od -An -N3 -tu4 /dev/urandom) + 1))); echo "test-all: SEED=$$seed"; status=0; \
	for check in lint test test-root 'race CHECKS=100 NATIVE=^$$$$' sweep histories virtual operations lasting lasting-pairs lasting-real two-servers two-servers-real system demo $(RELEASES:%='upgrade FROM=%') chaos failpoints 'costs RUN=ext4' month \
	    'bugs BUGS=all' smbtorture 'openstack TESTS=all' apt-test packages-test 'packages-test DEBIAN=trixie' 'packages-test DEBIAN=mixed' guest-test test-kubernetes bench-check lab-test reboots-test lab-sweep; do \
	  $(MAKE) $$check SEED=$$seed CAIRN_SEED=$$seed RAPID_SEED=$$seed || { status=1; failed="$$failed [$$check]"; }; \
	done; \
	[ $$status = 0 ] || echo "test-all: failed with SEED=$$seed:$$failed"; exit $$status

test-root: ## test with real daemons, LVM and packet filters (root)
	$(GOTEST) -timeout 10m -run '$(NATIVE)' $(call packages_with,TestNative)
	$(GOTEST) -timeout 10m ./drivers/samba
	CAIRN_TEST_ROOT=1 $(GOTEST) -count=1 -timeout 10m -run '^TestRoot' ./drivers/fence

race: bin/.race/overlay.json ## run the unit tests under the race detector, with CHECKS cases of each property; RUN as for system-servers
	CGO_ENABLED=1 GORACE="atexit_sleep_ms=0 suppressions='$(CURDIR)/cluster/race.supp'" RAPID_CHECKS=$(or $(CHECKS),25) \
	  $(GOTEST) -race -overlay $< -timeout 30m -run '^($(or $(RUN),.*))$$' -skip '$(NATIVE)|$(SWEEPS)' $(UNIT)

lint: lint-scripts lint-workflows lint-console lint-api lint-go ## run all linters

lint-go: ## check formatting, comment width, seeds and row comparisons, and run golangci-lint
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); echo "gofmt: the files above are not formatted"; exit 1; }
	@! git grep -nE '(seed|first).* := (rand\.Uint64|uint64\(time\.Now)\(' -- '*_test.go' || { echo "take the seeds above from testseed.Get"; exit 1; }
	@! git grep -nP '^\t*//(?!go:|nolint| failpoint:|\t).{109}' -- '*.go' ':!*.pb.go' || { echo "wrap the comments above at 100 columns"; exit 1; }
	for module in $(MODULES); do (cd $$module && "$(CURDIR)/tools/golangci-lint" run ./...) || exit; done
	cd tools && ./golangci-lint run ./ci
	$(GO) run ./fsm/rowlint ./...

lint-api: ## check the style of the API, and compatibility with the releases
	$(TOOL) buf lint
	buf=$$($(TOOL) -n buf) && for release in $(RELEASES); do tools/release run $$release "$$buf" breaking "$(CURDIR)" --against . || exit; done
	tools/apidiff/check $(RELEASES)

lint-scripts: ## run shellcheck
	shellcheck $(SCRIPTS)

lint-workflows: ## run actionlint
	$(GO) tool -modfile=tools/actionlint.mod actionlint

lint-console: tools/console/node_modules ## run ESLint and TypeScript's check of the JSDoc types (needs npm)
	$</.bin/eslint -c tools/console/eslint.config.js console/web
	$</.bin/tsc -p tools/console

tools/console/node_modules: tools/console/package-lock.json
	cd tools/console && npm ci --ignore-scripts --no-audit --no-fund --prefer-offline
	touch $@

sweep: ## test every crash point of the drivers and actors, and a full disk at every step
	CAIRN_SWEEP_EVERY=$(EVERY) $(GOTEST) -v -count=1 -timeout 30m -run '$(SWEEPS)' $(SWEPT)

# Servers mostly wait, so two tests run on each processor.
SYSTEM_TEST = $(GOTEST) -count=1 -parallel $$(($$(nproc) * 2)) -timeout 30m

system: build ## test clusters of real server processes
	(cd systemtest/browser && $(GOTEST) -count=1 -timeout 30m .) & browser=$$!; \
	$(SYSTEM_TEST) ./systemtest/...; servers=$$?; \
	wait $$browser && exit $$servers

system-servers: build ## do the same without the browser; RUN='TestA|TestB' selects tests by their whole names
	$(SYSTEM_TEST) -run '^($(or $(RUN),.*))$$' ./systemtest/...

console-test: ## test the console in chromium; SHOTS is a directory for screenshots, SHARES the number of shares
	cd systemtest/browser && $(GOTEST) -count=1 -v -timeout 30m . -args $(if $(SHOTS),-screenshots $(abspath $(SHOTS))) $(if $(SHARES),-shares $(SHARES))

upgrade: build ## test a rolling upgrade, a rollback, and chaos with both versions (root); FROM is a release or commit
	earlier=$$(tools/release build $(FROM)) && included=$$(tools/release included $(FROM)) && \
	CAIRN_EARLIER="$$earlier" CAIRN_EARLIER_INCLUDES="$$included" $(GOTEST) -v -count=1 -parallel 8 -timeout 15m -tags upgrade -run '^TestUpgrade$$/$(RUN)' ./systemtest
	bin/cairn chaos run --earlier "$$(tools/release build $(FROM))" --protocols $(if $(filter 0.3.0,$(shell tools/release included $(FROM))),nbd-sync,webdav) \
	  --seed $(or $(SEED),26) --duration 40s --settle 90s --faults version,kill,power,stall,partition,restart,drain,transfer --report "$${REPORT:-$$(mktemp -d)}"

chaos: build ## inject faults into real servers, in four runs from SEED; REPORT is a directory for the reports
	@set -e; report="$${REPORT:-$$(mktemp -d)}"; echo "reports in $$report"; \
	seed=$(or $(SEED),11); for run in "$$seed 3" "$$((seed + 1)) 5 webdav,nbd,nbd-sync,nfs-sync" "$$((seed + 2)) 3 nbd-sync rot,partition" "$$((seed + 3)) 3 nvme-sync kill,stall,power,blackout,partition,restart,drain"; do set -- $$run; \
	  bin/cairn chaos run --seed "$$1" --nodes "$${2:-3}" --protocols "$${3:-webdav,nfs}" $${4:+--faults "$$4"} --duration 30s --settle 90s --report "$$report/$$1"; \
	done

costs: ## check what the cost of each operation depends on (root); RUN='ext4|XFS|btrfs|small|share' selects fixtures
	counts=$$(mktemp -d) && trap 'rm -r "$$counts"' EXIT && \
	CAIRN_COSTS=$$counts $(GOTEST) -v -count=1 -parallel 5 -timeout 80m -run '^TestCosts$$/^($(or $(RUN),.*))$$' ./systemtest

SNAPSHOTS ?= 700
month: ## run a month of snapshots, backups and faults (root, 20 minutes); SNAPSHOTS=80 for fewer, PATIENCE=5 on a busy machine
	CAIRN_MONTH=$(SNAPSHOTS) CAIRN_MONTH_PATIENCE=$(PATIENCE) $(GOTEST) -v -count=1 -timeout $$((2400 + 5 * $(SNAPSHOTS)))s -run '^TestMonth$$' ./systemtest

failpoints: bin/cairn-failpoints ## kill -9 at every failpoint (almost an hour); KILLS=15 runs a sample
	CAIRN_FAILPOINT_KILLS=$(KILLS) $(GOTEST) -v -count=1 -timeout 120m -run '^TestFailpoints' ./systemtest

bin/cairn-failpoints: FORCE
	@mkdir -p bin
	$(GO) run ./chaos/failpoint/overlay bin/.failpoints > bin/failpoints.txt
	$(GO) build -overlay bin/.failpoints/overlay.json -o $@ ./cmd/cairn

# With these flags, a seed also chooses the order of goroutines.
REPLAY = -tags replay -overlay bin/.replay/overlay.json

bin/.replay/overlay.json bin/.race/overlay.json: bin/.%/overlay.json: FORCE
	$(GO) run ./internal/testkit/replay/overlay $* "$$($(GO) env GOROOT)" $(@D)

histories: bin/.replay/overlay.json ## simulate HISTORIES of each kind on a mirrored volume, from SEED; each repeats exactly
	CAIRN_MIRROR_HISTORIES=$(or $(HISTORIES),1000) $(GOTEST) $(REPLAY) -count=1 -timeout $$((600 + $(or $(HISTORIES),1000)))s \
	  -run '$(or $(RUN),^Test(Random|HistoriesReplay|SeedChooses))' ./internal/block/mirror ./internal/testkit/replay

replay-virtual: bin/.replay/overlay.json ## run the tests RUN of chaos/virtual with the schedule of SEED, which mostly repeats
	CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) $(REPLAY) -v -count=1 -timeout 30m -run '$(or $(RUN),^TestClusters$$)' ./chaos/virtual

virtual: ## simulate clusters for HOURS of virtual time, from SEED
	CAIRN_VIRTUAL_HOURS=$(HOURS) CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 30m -run '^Test(Clusters|StateLoss)$$' ./chaos/virtual

operations: ## disrupt each step of each kind of task, and start every pair of kinds, in virtual time
	CAIRN_OPERATIONS=all CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 30m -run '^TestOperation' ./chaos/virtual

lasting: ## start each fault that never ends on the leader, the primary and a mirror, in virtual time
	CAIRN_LASTING=all CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 30m -run '^TestLasting$$' ./chaos/virtual

PAIRS ?= .
lasting-pairs: ## start every pair of faults that never end, in virtual time; PAIRS='/plain' or 'kill' for a part, LONG=1 to watch all for longer
	CAIRN_LASTING=$(if $(LONG),long,all) CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 180m -run '^TestLastingPairs$$/$(PAIRS)' ./chaos/virtual

# Each case is FAULT:PROTOCOL:NODES. The defaults are nbd-sync and 4; 6 nodes get a second fault.
WITH_PROGRAMS := :nfs-sync,programs:3
LASTING ?= kill stall power partition mute deaf loss latency firewall mtu link replica-links zone:nbd-sync:6 drain clock rot \
  full-log hang io-error slow-disk full-pool pool-slow pool-hang pool-error pool-missing \
  client-link:nfs:6 nfs-port:nfs nfs-restart:nfs nfs-kill:nfs nfs-pause:nfs tool-hang:nfs tool-fail:nfs tool-die:nfs \
  power:nfs-sync stall:nfs-sync full-pool:nfs-sync client-link:nfs-sync \
  $(addsuffix $(WITH_PROGRAMS),power stall partition drain client-link pool-hang pool-error)

lasting-real: build ## start each fault that never ends on the primary of real servers (root); LASTING='kill nfs-port:nfs' for a part
	@report="$${REPORT:-$$(mktemp -d)}"; echo "reports in $$report"; shard=$(or $(CAIRN_SHARD),1/1); i=0; status=0; IFS=:; \
	for run in $(LASTING); do set -- $$run; i=$$((i % $${shard#*/} + 1)); [ $$i = $${shard%/*} ] || continue; \
	  bin/cairn chaos run --lasting --seed 1 --targets primary --faults "$$1" --protocols "webdav,$${2:-nbd-sync}" --nodes "$${3:-4}" --report "$$report/$$1$${2:+-$$2}" || status=1; \
	done; exit $$status

CASES ?= .
two-servers: ## fail each part of a site with a witness, and each pair of parts, in virtual time; CASES='cable/^n1' for a part
	CAIRN_LASTING=all CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 60m -run '^TestTwoServers$$/$(CASES)' ./chaos/virtual

two-servers-real: build ## do the same on real servers with busy clients (root); CASES='^lan_n1_' for a part
	CAIRN_LASTING=all $(GOTEST) -v -count=1 -parallel $$(($$(nproc) * 2)) -timeout 120m -run '^TestTwoServersFaults$$/$(CASES)' ./systemtest

two-servers-pauses: build ## print how long the clients of such a site pause (root)
	$(GOTEST) -v -count=1 -parallel 3 -run '^TestTwoServersPauses$$' ./systemtest

bugs: ## check that the planted bugs apply and that tests find a sample of them, or BUGS=all
	CAIRN_BUGS=$(BUGS) $(GOTEST) -v -count=1 -timeout 120m ./chaos/bugs

repro-%: ## plant chaos/bugs/%.patch in a copy of the sources, and expect its test to find it
	CAIRN_BUGS=$* $(GO) test -v -count=1 -timeout 30m -run '^TestRepro$$' ./chaos/bugs

smbtorture: ## compare a share with a plain Samba, using Samba's tests (root, samba-testsuite)
	CAIRN_SMBTORTURE='$(or $(SUITES),.)' $(GOTEST) -v -count=1 -timeout 10m -run '^TestTorture$$' ./drivers/samba

smbtorture-mirrored: ## do the same with mirrored shares on three servers; SUITES is a regular expression
	CAIRN_SMBTORTURE='$(or $(SUITES),.)' $(GOTEST) -v -count=1 -timeout 10m -run '^TestTortureMirroredShare$$' ./systemtest

openstack: ## run OpenStack's clients and a sample of its test suites (root); TESTS=all, or a regular expression
	CAIRN_OPENSTACK='$(TESTS)' $(GOTEST) -v -count=1 -timeout 70m -p 1 -run '^TestOpenStack' ./rpc/openstack ./systemtest

tempest: ## run OpenStack's test suites whole (root)
	CAIRN_OPENSTACK=all $(GOTEST) -v -count=1 -timeout 70m -run '^TestOpenStack(Tempest|ShareServers)$$' ./systemtest

tempest-mirrored: ## run them on dir pools with synchronous types (root); TESTS as for openstack
	CAIRN_OPENSTACK='$(TESTS)' $(GOTEST) -v -count=1 -timeout 70m -run '^TestTempestWithMirroredTypes$$' ./systemtest

tempest-writable: ## run Manila's tests of replication with writable replicas (root); TESTS selects among them
	CAIRN_OPENSTACK='$(TESTS)' $(GOTEST) -v -count=1 -timeout 70m -run '^TestTempestWithWritableReplicas$$' ./systemtest

lab: ## build the image of the lab, a virtual machine with a real storage kernel
	deploy/lab/lab build

lab-test: ## run the tests that need the lab; PKG and RUN select them
	deploy/lab/lab test $(PKG)

reboots-test: build lab ## test attached disks through reboots, in the lab's image under systemd
	deploy/lab/reboots

lab-sweep: ## test every crash point on real pools in the lab (hours of processor time)
	deploy/lab/lab sweep $(PKG)

lab-bench: build ## in the lab, count what a durable write costs on ZFS and LVM, and compare a stream with zfs send and receive
	$(GO) test -C bench/suite -c -o ../../bin/lab-suite
	LAB_CARRY="bin/lab-suite bin/cairn" deploy/lab/lab run sh -c \
	  'modprobe dm_thin_pool && CAIRN_BENCH_BINARY=/job/cairn /job/lab-suite -test.run "^$$" -test.bench "Cairn/mirrors/write-cost/(zfs|lvm)" -test.benchtime 1x'
	$(GO) test -c -tags lab -o bin/lab-bench ./replication
	LAB_MACHINE="-cpu Westmere -icount shift=1,sleep=off" LAB_CARRY=bin/lab-bench deploy/lab/lab run /job/lab-bench -test.run '^$$' -test.bench BenchmarkLab -test.benchtime 5x

lab-shell: ## open a shell in the lab
	deploy/lab/lab shell

record: ## record the transcripts in testdata again from the real tools
	deploy/lab/lab record $(PKG)

bench: ## run the benchmarks and write bench/results.md (an hour; see bench/README.md)
	CAIRN_BENCH_PAGE=write $(GO) test -C bench/suite -v -run '^$$' -bench . -benchtime 1x -timeout 90m

bench-check: ## fail if a ratio to etcd is 30 % below the one in bench/results.md
	cd bench/suite && CAIRN_BENCH_PAGE=compare $(GOTEST) -v -run '^Test(Losses|UpdatePage|KeyFigures)$$' -bench 'Cairn/etcd/-(128|512)$$' -benchtime 1x -timeout 15m
	$(MAKE) bench-snapshots QUICK=1

bench-ceph: ## compare synchronous volumes with Ceph RBD (root); ROWS='flush-1|first.*' for a part
	$(GO) test -C bench/suite -v -run '^$$' -bench 'Cairn/mirrors/ceph/^($(or $(ROWS),.*))$$' -benchtime 1x -timeout 120m

bench-shares: ## measure the failover and speed of mirrored NFS shares (root); ROWS='pause|large' for a part
	$(GO) test -C bench/suite -v -run '^$$' -bench 'Cairn/mirrored-share/^($(or $(ROWS),.*))$$' -benchtime 1x -timeout 60m

bench-snapshots: ## measure snapshots and replication on ext4 and btrfs (root); QUICK=1 for small sizes, ROWS=ext4/share for a part
	cd bench/suite && $(if $(QUICK),CAIRN_BENCH_FILES=1000 CAIRN_BENCH_VOLUME_MIB=100 CAIRN_BENCH_SNAPSHOTS=50) \
	  $(GOTEST) -v -run '^$$' -bench 'Cairn/snapshots/$(ROWS)' -benchtime 1x -timeout 60m

scale: ## simulate 200 nodes in virtual time (six minutes)
	CAIRN_VIRTUAL_NODES=200 CAIRN_VIRTUAL_SHARES=1000 $(GO) test -v -count=1 -timeout 30m -run '^TestScale$$' ./chaos/virtual

fuzz: ## run each fuzz target for FUZZ, 20s by default
	@git grep -o '^func Fuzz[A-Za-z]*' -- '*_test.go' | sed 's|/[^/]*:func | |' | while read -r dir name; do \
		echo "$$dir $$name"; $(GO) test -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZ) ./$$dir || exit 1; done

generate: ## generate Go code from the proto files
	$(GO) build -C tools -o ../bin/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
	$(TOOL) buf format -w rpc/pb
	PATH="$(CURDIR)/bin:$$PATH" $(TOOL) buf generate

clean: ## remove bin
	rm -rf bin
