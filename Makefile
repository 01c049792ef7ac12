# Cairn. `make demo` shows it, `make test` checks it; the rest is for those who work on it.

GO      ?= go
GOTEST  ?= $(GO) test
TOOL    := $(GO) tool -modfile=tools/go.mod
FUZZ    ?= 20s
KILLS   ?= all
HOURS   ?= 1000
EVERY   ?= 1
BUGS    ?= sample
FROM    ?= d41cd92
RELEASES = d41cd92 2a9d78e
# Tests of real daemons need root and real time. They belong to test-root, and not to the unit tests.
NATIVE   = ^TestNative
UNIT     = $$($(GO) list ./... | grep -v -e /systemtest -e '/drivers/samba$$')
SWEPT    = ./drivers/... ./actors/...
MODULES  = . bench/suite systemtest/browser
SCRIPTS  = $$(git grep -lE '^\#!.*sh$$'; git ls-files '*.sh')

# Random tests have fixed seeds. SEED replaces all of them.
export CAIRN_SEED ?= $(or $(SEED),1)
export RAPID_SEED ?= $(or $(SEED),1)

# The demo, the linters, all tests and the lab compile with the same flags, so each reuses the work
# of the others. Without inlining, Cairn's own packages compile three times as fast; lint runs vet.
# What is installed or measured is compiled with RELEASE_FLAGS.
export CGO_ENABLED := 0
export GOFLAGS := -trimpath -vet=off -buildvcs=false '-gcflags=github.com/cairn-storage/cairn/...=-l -dwarf=false' -ldflags=-w
RELEASE_FLAGS ?= -trimpath
build bench bench-check lab-bench scale: GOFLAGS := $(RELEASE_FLAGS)

.PHONY: all build test-build packages packages-test demo test test-all test-root race lint lint-go lint-api lint-scripts lint-console sweep system console-test upgrade chaos failpoints virtual bugs lab lab-test lab-sweep lab-bench lab-shell record bench bench-check scale fuzz smbtorture generate clean FORCE

all: build

build: ## bin/cairn and bin/cairn-demo
	$(GO) build -o bin/ ./cmd/...

test-build: ## the same, compiled like the tests
	$(GO) build -o bin/ ./cmd/...

packages: ## deb, rpm and tar for amd64 and arm64, in bin/packages; ARCH chooses one (docs/operations/install.md)
	deploy/packages/build $(ARCH)

packages-test: build ## the deb under a real systemd: the page on installing word for word, the demo, every protocol, restarts: as root
	deploy/packages/build "$$(dpkg --print-architecture)"
	deploy/packages/test

demo: test-build ## three servers, real files, kill -9 of a leader and of a share's node: every byte is checked
	bin/cairn-demo

test: ## everything that needs neither root nor servers of its own; of crash points a sample
	CAIRN_SWEEP_EVERY=$${CAIRN_SWEEP_EVERY:-24} $(GOTEST) -timeout 20m -skip '$(NATIVE)' $(UNIT)
	cd tools && $(GOTEST) ./ci

test-all: ## every check at full depth, with a new seed unless SEED is set: as root, for several hours (docs/testing.md)
	@seed=$(or $(SEED),$$(($$(od -An -N3 -tu4 /dev/urandom) + 1))); echo "test-all: SEED=$$seed"; status=0; \
	for check in lint test test-root 'race CHECKS=100 NATIVE=^$$$$' sweep virtual system demo $(RELEASES:%='upgrade FROM=%') chaos failpoints \
	    'bugs BUGS=all' smbtorture packages-test bench-check lab-test lab-sweep; do \
	  $(MAKE) $$check SEED=$$seed CAIRN_SEED=$$seed RAPID_SEED=$$seed || { status=1; failed="$$failed [$$check]"; }; \
	done; \
	[ $$status = 0 ] || echo "test-all: failed with SEED=$$seed:$$failed"; exit $$status

test-root: ## real daemons (Ganesha, Samba, tgt), LVM, and packet filters in network namespaces of their own: as root
	$(GOTEST) -timeout 10m -run '$(NATIVE)' $$(git grep -l '^func TestNative' | sed 's|/[^/]*$$||; s|^|./|' | sort -u)
	$(GOTEST) -timeout 10m ./drivers/samba
	CAIRN_TEST_ROOT=1 $(GOTEST) -count=1 -timeout 10m -run '^TestRoot' ./drivers/fence

race: ## the unit tests under the race detector, with CHECKS cases of each property
	CGO_ENABLED=1 GORACE="suppressions=$(CURDIR)/cluster/race.supp" CAIRN_SWEEP_EVERY=$${CAIRN_SWEEP_EVERY:-24} RAPID_CHECKS=$(or $(CHECKS),25) \
	  $(GOTEST) -race -timeout 30m -skip '$(NATIVE)' $(UNIT)

lint: lint-scripts lint-console lint-api lint-go ## all linters

lint-go: ## formatting, fixed seeds, golangci-lint (.golangci.yml), and comparisons of rows
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); echo "gofmt: the files above are not formatted"; exit 1; }
	@! git grep -nE '(seed|first).* := (rand\.Uint64|uint64\(time\.Now)\(' -- '*_test.go' || { echo "take the seeds above from testseed.Get"; exit 1; }
	for module in $(MODULES); do (cd $$module && $(CURDIR)/tools/golangci-lint run ./...) || exit; done
	cd tools && ./golangci-lint run ./ci
	$(GO) run ./fsm/rowlint ./...

lint-api: ## the API's style, and that clients and Go programs written for a release still work
	$(TOOL) buf lint
	$(TOOL) buf breaking --against rpc/testdata/released.binpb # the API of the first release
	tools/apidiff/check $(RELEASES)

lint-scripts: ## shellcheck, from the package of that name
	shellcheck $(SCRIPTS)

lint-console: tools/console/node_modules ## ESLint, and TypeScript's check of the JSDoc types; needs npm
	$</.bin/eslint -c tools/console/eslint.config.js console/web
	$</.bin/tsc -p tools/console

tools/console/node_modules: tools/console/package-lock.json
	cd tools/console && npm ci --ignore-scripts --no-audit --no-fund --prefer-offline
	touch $@

sweep: ## every crash point of every driver and of the actors, real kills, and a full disk at every step
	CAIRN_SWEEP_EVERY=$(EVERY) $(GOTEST) -v -count=1 -timeout 30m -run 'Crash|Kill|FullDiskSweep' -skip '$(NATIVE)' $(SWEPT)

# Servers wait more than they compute: with twice as many tests at a time as there are processors, two of them need 214 s and not 360.
system: test-build ## clusters of real server processes
	(cd systemtest/browser && $(GOTEST) -count=1 -timeout 30m .) & browser=$$!; \
	$(GOTEST) -count=1 -parallel $$(($$(nproc) * 2)) -timeout 30m ./systemtest/...; servers=$$?; \
	wait $$browser && exit $$servers

console-test: ## the console in a real browser, with Debian's package chromium; SHOTS is a folder for pictures, and SHARES=10000 makes that many
	cd systemtest/browser && $(GOTEST) -count=1 -v -timeout 30m . -args $(if $(SHOTS),-screenshots $(abspath $(SHOTS))) $(if $(SHARES),-shares $(SHARES))

upgrade: test-build ## three servers of an earlier version are upgraded while clients write, taken back, and upgraded again; then chaos with both versions; FROM is its commit
	rm -rf bin/earlier && mkdir -p bin/earlier
	git archive $(FROM) | tar -x -C bin/earlier
	$(GO) build -C bin/earlier -o ../cairn-earlier ./cmd/cairn
	rm -rf bin/earlier
	CAIRN_EARLIER=$(CURDIR)/bin/cairn-earlier $(GOTEST) -v -count=1 -timeout 15m -run '^TestUpgrade(WithTask)?$$' ./systemtest
	bin/cairn chaos run --earlier bin/cairn-earlier --seed $(or $(SEED),26) --duration 40s --settle 90s --faults version,kill,power,stall,partition,restart,drain,transfer --report "$${REPORT:-$$(mktemp -d)}"

chaos: test-build ## real servers under faults, three with NFS and five with a volume, by two seeds from SEED on; REPORT keeps the pages
	@set -e; report="$${REPORT:-$$(mktemp -d)}"; echo "reports in $$report"; \
	seed=$(or $(SEED),11); for run in "$$seed 3" "$$((seed + 1)) 5 webdav,nbd"; do set -- $$run; \
	  bin/cairn chaos run --seed "$$1" --nodes "$${2:-3}" --protocols "$${3:-webdav,nfs}" --duration 30s --settle 90s --report "$$report/$$1"; \
	done

failpoints: bin/cairn-failpoints ## kill -9 at every failpoint, on one server and on three, the better part of an hour; KILLS=15 is a sample
	CAIRN_FAILPOINT_KILLS=$(KILLS) $(GOTEST) -v -count=1 -timeout 120m -run '^TestFailpoints$$' ./systemtest

bin/cairn-failpoints: FORCE
	@mkdir -p bin
	$(GO) run ./chaos/failpoint/overlay bin/.failpoints > bin/failpoints.txt
	$(GO) build -overlay bin/.failpoints/overlay.json -o $@ ./cmd/cairn

virtual: ## whole clusters in virtual time: HOURS of them, from SEED on (chaos/virtual)
	CAIRN_VIRTUAL_HOURS=$(HOURS) CAIRN_VIRTUAL_SEED=$(CAIRN_SEED) $(GOTEST) -v -count=1 -timeout 30m -run '^TestClusters$$' ./chaos/virtual

bugs: ## every planted bug applies; a sample that SEED selects compiles and is found, or BUGS=all (chaos/bugs)
	CAIRN_BUGS=$(BUGS) $(GOTEST) -v -count=1 -timeout 120m ./chaos/bugs

repro-%: ## plants the bug chaos/bugs/%.patch in a copy of the sources, and expects it to be found within 10 minutes
	CAIRN_BUGS=$* $(GO) test -v -count=1 -timeout 30m -run '^TestRepro$$' ./chaos/bugs

smbtorture: ## Samba's own tests on a share, and on one of a Samba without Cairn: as root, with samba-testsuite
	CAIRN_SMBTORTURE=1 $(GOTEST) -v -count=1 -timeout 10m -run '^TestTorture$$' ./drivers/samba

lab: ## the image of a virtual machine with a real storage kernel, built once (deploy/lab)
	deploy/lab/lab build

lab-test: ## the tests that need that kernel, in it; PKG and RUN choose
	deploy/lab/lab test $(PKG)

lab-sweep: ## every crash point on a real pool, of which lab-test takes a sample; 25 minutes of a processor
	deploy/lab/lab sweep $(PKG)

lab-bench: ## a stream from one zpool to another beside the tools' own pipe; its processor has AES, and each instruction takes it equally long
	$(GO) test -c -tags lab -o bin/lab-bench ./replication
	LAB_MACHINE="-cpu Westmere -icount shift=1,sleep=off" LAB_CARRY=bin/lab-bench deploy/lab/lab run /job/lab-bench -test.run '^$$' -test.bench BenchmarkLab -test.benchtime 5x

lab-shell: ## a prompt in it
	deploy/lab/lab shell

record: ## the transcripts in testdata, anew, from the real tools
	deploy/lab/lab record $(PKG)

bench: ## writes docs/performance.md, in half an hour; bench/README.md says what it needs
	CAIRN_BENCH_PAGE=write $(GO) test -C bench/suite -v -run '^$$' -bench . -benchtime 1x -timeout 90m

bench-check: ## fails if a ratio to etcd is 30 % below that on the page
	CAIRN_BENCH_PAGE=compare $(GO) test -C bench/suite -v -run '^TestLosses$$' -bench 'Cairn/etcd/-(128|512)$$' -benchtime 1x -timeout 15m

scale: ## 200 nodes in virtual time, six minutes (docs/scale.md)
	CAIRN_VIRTUAL_NODES=200 CAIRN_VIRTUAL_SHARES=1000 $(GO) test -v -count=1 -timeout 30m -run '^TestScale$$' ./chaos/virtual

fuzz: ## each fuzz target for $(FUZZ)
	@git grep -o '^func Fuzz[A-Za-z]*' -- '*_test.go' | sed 's|/[^/]*:func | |' | while read -r dir name; do \
		echo "$$dir $$name"; $(GO) test -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZ) ./$$dir || exit 1; done

generate: ## Go code from the proto files
	$(GO) build -C tools -o ../bin/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
	$(TOOL) buf format -w rpc/pb
	PATH="$(CURDIR)/bin:$$PATH" $(TOOL) buf generate

clean:
	rm -rf bin
