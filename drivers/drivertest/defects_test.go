package drivertest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// fakeBackend creates the in-memory disks of fake pools with a given defect. It also implements
// Data for them, and finds a disk by the name at the start of a root path.
type fakeBackend struct {
	defect defect
	mu     sync.Mutex
	disks  map[string]*memDisk
}

func newFakeHarness(d defect) Harness {
	s := &fakeBackend{defect: d, disks: make(map[string]*memDisk)}
	return Harness{New: s.newDisk, Data: s}
}

func (s *fakeBackend) newDisk(*testing.T) (Storage, func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := &memDisk{name: fmt.Sprintf("disk%d:", len(s.disks)), files: make(map[string]string), snapshotOrders: make(map[string]uint64), defect: s.defect}
	s.disks[d.name] = d
	return d, func() {}
}

func (s *fakeBackend) resolveRoot(root string) (*memDisk, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := strings.Index(root, ":") + 1
	return s.disks[root[:at]], root[at:]
}

// Fill implements Data.
func (s *fakeBackend) Fill(root, seed string) error {
	d, path := s.resolveRoot(root)
	mark, _, err := d.readPath(strings.TrimSuffix(path, "/data") + "/mark")
	if err == nil && strings.Contains(mark, `"Sealed":true`) {
		err = errors.New("sealed")
	}
	return errors.Join(err, d.updateFiles(func(files map[string]string) {
		if err == nil {
			files[path] = strings.Repeat(seed, 100)
		}
	}))
}

// Fingerprint implements Data.
func (s *fakeBackend) Fingerprint(root string) (string, error) {
	d, path := s.resolveRoot(root)
	text, ok, err := d.readPath(path)
	if err == nil && !ok {
		err = fmt.Errorf("%s: no such root", root)
	}
	return text, err
}

// TestFakePoolConformance runs the suite on a correct fake pool. With CAIRN_TEST_DEFECT set, it is
// the subprocess of TestConformanceFindsDefects and must fail.
func TestFakePoolConformance(t *testing.T) {
	Conformance(t, newFakeHarness(defect(os.Getenv("CAIRN_TEST_DEFECT"))))
}

func TestFakePoolPassesSweep(t *testing.T) { CrashSweep(t, newFakeHarness(none)) }

// TestConformanceFindsDefects checks that each injected defect fails the clause that forbids it. A
// test failure cannot be intercepted in its own process, so each defect runs in a subprocess.
func TestConformanceFindsDefects(t *testing.T) {
	tests := []struct {
		defect defect
		clause string
	}{
		{errorMeansAbsent, "4_absence_must_be_proven"},
		{forgetsEpoch, "8_epochs:_a_lower_one_is_ErrStale"},
		{forgetsEpoch, "8_epochs:_every_call_raises_the_epoch"},
		{neverChecksEpoch, "8_epochs:_a_lower_one_is_ErrStale"},
		{remembersSize, "6_no_hidden_state"},
		{takesForeign, "1_identity:_what_has_no_mark_is_foreign"},
		{adoptsAnySpec, "2_create:_another_specification_is_ErrExists"},
		{forcesDelete, "3_delete:_a_replica_in_use_is_ErrInUse"},
		{failsOnSecondTime, "3_delete:_of_what_is_absent_succeeds"},
		{deletesNeighbours, "3_delete:_of_what_is_absent_succeeds"},
		{readyBeforeData, "5_the_commit_point_comes_last"},
		{ignoresContext, "7_cancellation:_a_cancelled_call_changes_nothing"},
		{ignoresContext, "7_cancellation:_a_call_that_hangs_returns"},
		{resizesOverData, "resize:_sets_the_size_and_refuses_to_lose_data"},
		{liveSnapshot, "snapshot:_is_a_point_in_time"},
		{recreatesOnCrash, "snapshot:_create_and_delete_are_idempotent"},
		{snapshotsPartOfGroup, "group_snapshot:_all_or_none"},
		{sealsNothing, "seal:_rejects_writes_until_unsealed"},
		{staysSealed, "seal:_rejects_writes_until_unsealed"},
		{sendsLive, "send:_what_is_sent_is_what_is_received"},
		{receivesUnsealed, "send:_what_is_sent_is_what_is_received"},
		{ignoresBase, "send:_a_missing_base_fails_before_the_first_byte"},
		{deletesSent, "send:_the_snapshot_is_pinned_during_a_send"},
		{neverChanged, "send:_changed_is_0_only_if_nothing_has_changed"},
		{revertDeletesNewer, "revert:_keeps_newer_snapshots"},
		{receivesTwice, "receive:_an_existing_snapshot_is_not_read_again"},
		{receivesAnything, "receive:_a_wrong_or_missing_base_is_rejected"},
		{rollsBack, "receive:_diverged_data_is_not_rolled_back"},
		{exposesPartialReceive, "receive:_goes_on_where_it_broke_off"},
		{restartsStream, "receive:_goes_on_where_it_broke_off"},
		{forgetsToAbandon, "receive:_an_interrupted_receive_can_be_abandoned"},
	}
	outputs := make(map[defect]string)
	for _, tt := range tests {
		t.Run(string(tt.defect)+" breaks "+tt.clause, func(t *testing.T) {
			if outputs[tt.defect] == "" {
				outputs[tt.defect] = runFailingSubprocess(t, "TestFakePoolConformance", tt.defect)
			}
			if !strings.Contains(outputs[tt.defect], "--- FAIL: TestFakePoolConformance/"+tt.clause) {
				t.Errorf("the clause did not fail:\n%s", outputs[tt.defect])
			}
		})
	}
}

func runFailingSubprocess(t *testing.T, test string, d defect) string {
	t.Helper()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+test+"$", "-test.v")
	child.Env = append(os.Environ(), "CAIRN_TEST_DEFECT="+string(d))
	out, err := child.CombinedOutput()
	if child.ProcessState == nil || child.ProcessState.ExitCode() != 1 {
		t.Fatalf("a pool with the defect passes, or the suite breaks on it: %v\n%s", err, out)
	}
	return string(out)
}

// TestSweepFindsDefects checks that the crash sweep detects each defect that only a crash exposes,
// and reports the right cause.
func TestSweepFindsDefects(t *testing.T) {
	tests := []struct {
		defect defect
		want   string
	}{
		{readyBeforeData, "ready"},
		{deletesHalf, "foreign/r1"},
		{forgetsEpoch, "epoch"},
		{neverChecksEpoch, "want cairn.ErrStale"},
		{leaksOnRetry, "scratch"},
		{remembersSize, "after another restart"},
		{deletesNeighbours, "delete: without a crash: r10"},
	}
	for _, tt := range tests {
		t.Run(string(tt.defect), func(t *testing.T) {
			seed := testseed.Get(t)
			report := Sweep(t, newFakeHarness(tt.defect), seed)
			if !strings.Contains(strings.Join(report.Failures, "\n"), tt.want) {
				t.Errorf("no failure contains %q: %d failures\n%s", tt.want, len(report.Failures), strings.Join(report.Failures, "\n"))
			}
		})
	}
}
