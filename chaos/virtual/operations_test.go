package virtual

import (
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// layout is a format with a replication type.
type layout struct {
	name        string
	format      cairn.Format
	protocol    cairn.Protocol // SMB shares are in a share network
	replication cairn.ReplicationType
	replicas    int
}

var layouts = []layout{
	{"share", cairn.FormatFiles, cairn.ProtocolWebDAV, cairn.ReplicationNone, 1},
	{"share-dr", cairn.FormatFiles, cairn.ProtocolWebDAV, cairn.ReplicationDR, 2},
	{"share-readable", cairn.FormatFiles, cairn.ProtocolWebDAV, cairn.ReplicationReadable, 2},
	{"share-server", cairn.FormatFiles, cairn.ProtocolSMB, cairn.ReplicationDR, 2},
	{"share-sync", cairn.FormatFiles, cairn.ProtocolNFS, cairn.ReplicationSync, 3},
	{"volume", cairn.FormatBlock, cairn.ProtocolNBD, cairn.ReplicationNone, 1},
	{"volume-dr", cairn.FormatBlock, cairn.ProtocolNBD, cairn.ReplicationDR, 2},
	{"volume-sync", cairn.FormatBlock, cairn.ProtocolNBD, cairn.ReplicationSync, 3},
}

func (l layout) isOnVolume() bool {
	return l.format == cairn.FormatFiles && l.replication == cairn.ReplicationSync
}

func (l layout) size() int {
	if l.isOnVolume() {
		return cairn.MinVolumeShareSize + trialSize
	}
	return trialSize
}

// disruption is what happens when a task reaches a step.
type disruption string

const (
	activeFails disruption = "active-fails"
	othersFail  disruption = "others-fail"
	activeDies  disruption = "active-dies"
	userCancels disruption = "user-cancels"
)

var disruptions = []disruption{activeFails, othersFail, activeDies, userCancels}

// request is a line of testdata/requests.txt.
type request struct {
	name, effect string
	kind         cairn.TaskKind
	preparations []string
	call         string
	mustSucceed  bool // whether the task must succeed while a disruption lasts
}

// matrix generates cases from the definitions of the operations. It runs a sample of them, or all
// if CAIRN_OPERATIONS is "all".
type matrix struct {
	requests   map[cairn.TaskKind][]request
	exceptions []*regexp.Regexp
	seed       int
	isComplete bool
	cases      atomic.Int64
	support    sync.Map // results of isSupported
}

func readTable(t *testing.T, name string) []string {
	text, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool { return line == "" || line[0] == '#' })
}

func newMatrix(t *testing.T) *matrix {
	m := &matrix{
		requests: make(map[cairn.TaskKind][]request), seed: int(uintFromEnv(t, "CAIRN_VIRTUAL_SEED", 1)),
		isComplete: os.Getenv("CAIRN_OPERATIONS") == "all",
	}
	for _, line := range readTable(t, "requests.txt") {
		head, rest, _ := strings.Cut(line, ": ")
		name, effect, _ := strings.Cut(head, " ")
		kind, _, _ := strings.Cut(name, ".")
		calls := strings.Split(rest, "; ")
		r := request{name, effect, cairn.TaskKind(kind), calls[:len(calls)-1], calls[len(calls)-1], false}
		if effect == "untested" {
			t.Log(line)
			m.requests[r.kind] = nil
		} else {
			m.requests[r.kind] = append(m.requests[r.kind], r)
		}
	}
	for _, op := range fsm.Operations() {
		if _, isListed := m.requests[op.Kind]; !isListed {
			t.Errorf("kind %s: add a line to testdata/requests.txt that says how to request it", op.Kind)
		}
	}
	for _, line := range readTable(t, "exceptions.txt") {
		m.exceptions = append(m.exceptions, regexp.MustCompile("^"+line))
	}
	cpuBefore, gcBefore := usedCPU(), debug.SetGCPercent(400)
	t.Cleanup(func() {
		debug.SetGCPercent(gcBefore)
		t.Logf("seed %d: %d cases, %.0f s of CPU", m.seed, m.cases.Load(), (usedCPU() - cpuBefore).Seconds())
	})
	return m
}

// report fails the test unless testdata/exceptions.txt lists the finding.
func (m *matrix) report(t *testing.T, finding, details string) {
	_, name, _ := strings.Cut(t.Name(), "/")
	finding = name + ": " + finding
	if slices.ContainsFunc(m.exceptions, func(e *regexp.Regexp) bool { return e.MatchString(finding) }) {
		t.Log("known: " + finding)
	} else {
		t.Errorf("found: %s\n%s", finding, details)
	}
}

// run runs a case in a new cluster.
func (m *matrix) run(t *testing.T, c testCase) (result outcome) {
	dir := newScratchDir(t)
	replay.Test(t, uint64(m.seed), func(t *testing.T) { result = runTrial(newSimulatedCluster(t, uint64(m.seed), dir), dir, c) })
	for _, f := range result.findings {
		m.report(t, f.text, f.state)
	}
	if result.rejection != nil {
		t.Log("rejected: ", result.rejection)
	} else {
		m.cases.Add(1)
	}
	return result
}

// rotated returns the elements from index n on, and then the earlier ones.
func rotated[T any](all []T, n int) []T {
	return slices.Concat(all[n%len(all):], all[:n%len(all)])
}

// TestOperations disrupts each step of each kind of task, in each layout and in each way. A run
// without a disruption shows whether the layout supports the request, and which steps it has. The
// sample has one disruption for each kind.
func TestOperations(t *testing.T) {
	m := newMatrix(t)
	for i, op := range testshard.Select(t, fsm.Operations()) {
		t.Run(string(op.Kind), func(t *testing.T) {
			replay.Parallel(t)
			var disrupted []string
			for _, r := range m.requests[op.Kind] {
				if disrupted = append(disrupted, m.disruptRequest(t, r, m.seed+i)...); !m.isComplete {
					return
				}
			}
			for _, step := range op.Steps {
				if len(m.requests[op.Kind]) > 0 && !slices.Contains(disrupted, step) {
					m.report(t, fmt.Sprintf("no case disrupts the step %q", step), "")
				}
			}
		})
	}
}

// disruptRequest returns the steps that it has disrupted. The number n selects the sample.
func (m *matrix) disruptRequest(t *testing.T, r request, n int) (disrupted []string) {
	rejections := 0
	for _, l := range rotated(layouts, n) {
		var plain outcome
		t.Run(l.name+strings.TrimPrefix(r.name, string(r.kind)), func(t *testing.T) {
			plain = m.run(t, testCase{layout: l, requests: []request{r}})
			var cases []testCase
			for _, step := range plain.steps {
				for _, d := range disruptions {
					cases = append(cases, testCase{l, []request{r}, step, d})
				}
			}
			if !m.isComplete && len(cases) > 0 {
				cases = rotated(cases, n)[:1]
			}
			for _, c := range cases {
				t.Run(c.step+"/"+string(c.disruption), func(t *testing.T) {
					if slices.Contains(m.run(t, c).steps, c.step) {
						disrupted = append(disrupted, c.step)
					}
				})
			}
		})
		if plain.rejection != nil {
			rejections++
		} else if !m.isComplete {
			break
		}
	}
	if rejections == len(layouts) {
		t.Errorf("request %s: is rejected in every layout", r.name)
	}
	return disrupted
}

// TestOperationPairs starts every pair of kinds together. The seed selects their order, the
// variants of the requests, and one of the layouts that support both.
func TestOperationPairs(t *testing.T) {
	const sampleEvery = 199
	m, n := newMatrix(t), 0
	for i, first := range fsm.Operations() {
		for j, second := range fsm.Operations()[:i+1] {
			a, b := m.requests[first.Kind], m.requests[second.Kind]
			if n++; len(a) == 0 || len(b) == 0 || !testshard.Get(t).Has(i) || !m.isComplete && (n+m.seed)%sampleEvery != 0 {
				continue
			}
			pair := rotated([]request{rotated(a, m.seed+j)[0], rotated(b, m.seed+i)[0]}, m.seed+n/2)
			t.Run(pair[0].name+"+"+pair[1].name, func(t *testing.T) {
				replay.Parallel(t)
				for _, l := range rotated(layouts, m.seed+i+j) {
					if m.isSupported(t, l, pair[0]) && m.isSupported(t, l, pair[1]) {
						t.Run(l.name, func(t *testing.T) { m.run(t, testCase{layout: l, requests: pair}) })
						return
					}
				}
			})
		}
	}
}

func (m *matrix) isSupported(t *testing.T, l layout, r request) bool {
	key := l.name + " " + r.name
	answer, isKnown := m.support.Load(key)
	if !isKnown {
		answer = m.run(t, testCase{layout: l, requests: []request{r}}).rejection == nil
		m.support.Store(key, answer)
	}
	return answer.(bool)
}
