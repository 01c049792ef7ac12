# Cairn. `make demo` shows it, `make test` checks it; the rest is for those who work on it.

GO      ?= go
GOTEST  ?= $(GO) test
TOOL    := $(GO) tool -modfile=tools/go.mod
FUZZ    ?= 20s
KILLS   ?= all
HOURS   ?= 1000
FROM    ?= d41cd92
UNIT     = $$($(GO) list ./... | grep -v /systemtest)
SWEPT    = ./drivers/... ./actors/...

.PHONY: all build packages packages-test demo test test-root race lint sweep system console-test upgrade chaos failpoints virtual bugs lab lab-test lab-sweep lab-bench lab-shell record bench bench-check scale fuzz smbtorture generate clean FORCE

all: build

build: ## bin/cairn and bin/cairn-demo
	$(GO) build -trimpath -o bin/ ./cmd/...

packages: ## deb, rpm and tar for amd64 and arm64, in bin/packages; ARCH chooses one (docs/operations/install.md)
	deploy/packages/build $(ARCH)

packages-test: build ## the deb under a real systemd: the page on installing word for word, the demo, every protocol, restarts: as root
	deploy/packages/build "$$(dpkg --print-architecture)"
	deploy/packages/test

demo: build ## three servers, real files, kill -9 of a leader and of a share's node: every byte is checked
	bin/cairn-demo

test: ## everything that needs neither root nor servers of its own; of crash points a sample
	$(GOTEST) -timeout 20m $(UNIT)

test-root: ## what changes packet filters and addresses, in network namespaces of its own: as root, with nft
	CAIRN_TEST_ROOT=1 $(GOTEST) -count=1 -timeout 10m -run '^TestRoot' ./drivers/fence

race: ## the same under the race detector
	GORACE="suppressions=$(CURDIR)/cluster/race.supp" $(GOTEST) -race -timeout 30m $(UNIT)

lint: ## formatting, vet, staticcheck, comparisons of rows, the API's style, and that programs for the first release still understand it
	@test -z "$$(gofmt -l $$(git ls-files '*.go'))" || { gofmt -l $$(git ls-files '*.go'); echo "gofmt: the files above are not formatted"; exit 1; }
	$(GO) vet -tags lab ./...
	$(TOOL) staticcheck -tags lab ./...
	$(GO) run ./fsm/rowlint ./...
	$(TOOL) buf lint
	$(TOOL) buf breaking --against rpc/testdata/released.binpb # the API of the first release

sweep: ## every crash point of every driver and of the actors, real kills, and a full disk at every step
	CAIRN_SWEEP_EVERY=1 $(GOTEST) -v -count=1 -timeout 30m -run 'Crash|Kill|FullDiskSweep' $(SWEPT)

# Servers wait more than they compute: with twice as many tests at a time as there are processors, two of them need 214 s and not 360.
system: build ## clusters of real server processes
	$(GOTEST) -count=1 -parallel $$(($$(nproc) * 2)) -timeout 30m ./systemtest/...

console-test: ## the console in a real browser, with Debian's package chromium; SHOTS is a folder for pictures, and SHARES=10000 makes that many
	$(GOTEST) -count=1 -v -timeout 30m ./systemtest/browser -args $(if $(SHOTS),-screenshots $(abspath $(SHOTS))) $(if $(SHARES),-shares $(SHARES))

upgrade: build ## three servers of an earlier version are upgraded while clients write, taken back, and upgraded again; then chaos with both versions; FROM is its commit
	rm -rf bin/earlier && mkdir -p bin/earlier
	git archive $(FROM) | tar -x -C bin/earlier
	$(GO) build -C bin/earlier -trimpath -o ../cairn-earlier ./cmd/cairn
	rm -rf bin/earlier
	CAIRN_EARLIER=$(CURDIR)/bin/cairn-earlier $(GOTEST) -v -count=1 -timeout 15m -run '^TestUpgrade$$' ./systemtest
	bin/cairn chaos run --earlier bin/cairn-earlier --seed $${SEED:-26} --duration 40s --settle 90s --faults version,kill,power,stall,partition,restart,drain,transfer --report "$${REPORT:-$$(mktemp -d)}"

chaos: build ## real servers under faults, three with NFS and five with a volume, by two seeds; SEED is another one, REPORT keeps the pages
	@set -e; report="$${REPORT:-$$(mktemp -d)}"; echo "reports in $$report"; \
	for run in $${SEED:-"11 3" "12 5 webdav,nbd"}; do set -- $$run; \
	  bin/cairn chaos run --seed "$$1" --nodes "$${2:-3}" --protocols "$${3:-webdav,nfs}" --duration 30s --settle 90s --report "$$report/$$1"; \
	done

failpoints: bin/cairn-failpoints ## kill -9 at every failpoint, on one server and on three, the better part of an hour; KILLS=15 is a sample
	CAIRN_FAILPOINT_KILLS=$(KILLS) $(GOTEST) -v -count=1 -timeout 120m -run '^TestFailpoints$$' ./systemtest

bin/cairn-failpoints: FORCE
	@mkdir -p bin
	$(GO) run ./chaos/failpoint/overlay bin/.failpoints > bin/failpoints.txt
	$(GO) build -trimpath -overlay bin/.failpoints/overlay.json -o $@ ./cmd/cairn

virtual: ## whole clusters in virtual time: HOURS of them, from SEED on, which is drawn if it is not set (chaos/virtual)
	CAIRN_VIRTUAL_HOURS=$(HOURS) CAIRN_VIRTUAL_SEED=$(or $(SEED),$(shell date +%s)) $(GOTEST) -v -count=1 -timeout 30m -run '^TestClusters$$' ./chaos/virtual

bugs: ## every planted bug applies; some compile and are found: other ones every day (chaos/bugs)
	CAIRN_BUGS=today $(GOTEST) -v -count=1 -timeout 30m ./chaos/bugs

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
	CGO_ENABLED=0 $(GO) test -c -tags lab -trimpath -o bin/lab-bench ./replication
	LAB_MACHINE="-cpu Westmere -icount shift=1,sleep=off" LAB_CARRY=bin/lab-bench deploy/lab/lab run /job/lab-bench -test.run '^$$' -test.bench BenchmarkLab -test.benchtime 5x

lab-shell: ## a prompt in it
	deploy/lab/lab shell

record: ## the transcripts in testdata, anew, from the real tools
	deploy/lab/lab record $(PKG)

bench: ## writes docs/performance.md, in half an hour; bench/README.md says what it needs
	CAIRN_BENCH_PAGE=write $(GO) test -v -run '^$$' -bench . -benchtime 1x -timeout 90m ./bench

bench-check: ## fails if a ratio to etcd is 30 % below that on the page
	CAIRN_BENCH_PAGE=compare $(GO) test -v -run '^$$' -bench 'Cairn/etcd/-(128|512)$$' -benchtime 1x -timeout 15m ./bench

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
