package drivertest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// TestExporterConformanceFindsFlaws checks that each injected flaw fails the clause that forbids
// it. A test failure cannot be intercepted in its own process, so each case runs in a subprocess.
func TestExporterConformanceFindsFlaws(t *testing.T) {
	tests := []struct {
		flaw   flaw
		clause string
	}{
		{movesOnRepeat, "export_serves_the_data_and_is_idempotent"},
		{keepsOldRules, "rules_are_replaced_as_a_whole_set"},
		{ignoresRules, "empty_rules_deny_all_clients"},
		{letsReadersWrite, "a_rule_grants_its_level_and_no_more"},
		{ignoresPasswords, "users_are_authenticated_by_password"},
		{writesReadOnly, "a_read-only_export_refuses_writes_that_a_rule_allows"},
		{oneExportPerReplica, "a_snapshot_is_exported_beside_its_replica"},
		{servesOldestSyncPoint, "a_standby_serves_its_newest_sync_point_read-only"},
		{writesReadOnly, "a_standby_serves_its_newest_sync_point_read-only"},
		{listsInAnyOrder, "exports_lists_what_is_served,_in_order"},
		{failsOnAbsent, "unexport_of_an_absent_export_succeeds"},
		{finishesUploads, "unexport_aborts_requests_in_progress"},
		{finishesUploads, "fence_ends_a_write_in_progress"},
		{ignoresGuard, "the_guard_is_checked"},
		{forgetsFence, "fence_stops_lower_epochs_and_no_higher_ones"},
		{fencesEverything, "fence_stops_lower_epochs_and_no_higher_ones"},
		{overfills, "the_size_is_enforced_and_a_refused_write_leaves_nothing"},
		{leavesStaging, "the_size_is_enforced_and_a_refused_write_leaves_nothing"},
		{followsLinks, "a_symbolic_link_does_not_lead_out_of_the_export"},
		{ignoresQuiesce, "quiesce_blocks_writes_until_resume"},
		{quiescesForever, "quiesce_ends_with_its_context"},
	}
	for _, tt := range tests {
		t.Run(string(tt.flaw)+" breaks "+tt.clause, func(t *testing.T) {
			t.Parallel()
			child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestFakeExporterConformance$/^"+tt.clause+"$", "-test.v")
			child.Env = append(os.Environ(), "CAIRN_TEST_FLAW="+string(tt.flaw))
			out, err := child.CombinedOutput()
			if !strings.Contains(string(out), "--- FAIL: TestFakeExporterConformance/"+tt.clause) {
				t.Errorf("the clause did not fail: %v\n%s", err, out)
			}
		})
	}
}

// TestFakeExporterConformance runs the suite on a correct fake exporter. With CAIRN_TEST_FLAW set,
// it is the subprocess of TestExporterConformanceFindsFlaws and must fail.
func TestFakeExporterConformance(t *testing.T) {
	f := flaw(os.Getenv("CAIRN_TEST_FLAW"))
	ExporterConformance(t, ExporterHarness{
		Patience: 5 * time.Second,
		New: func(_ *testing.T, guard drivers.Guard) drivers.Exporter {
			return &fakeExporter{flaw: f, guard: guard, served: make(map[drivers.ExportID]drivers.ExportSpec), fences: make(map[cairn.ReplicaID]uint64)}
		},
		Dial: func(_ *testing.T, e drivers.Exporter, as Identity) Client { return fakeClient{e.(*fakeExporter), as} },
		UserRule: func(_ *testing.T, user string, level cairn.AccessLevel) (cairn.AccessRule, string) {
			const password = "correct horse"
			return cairn.AccessRule{
				ID: "user", Kind: cairn.AccessUser, Who: user, Level: level, State: cairn.RuleActive,
				Secret: cairn.HashSecret([]byte("salt"), password),
			}, password
		},
	})
}

// flaw is a bug that can be injected into fakeExporter.
type flaw string

const (
	movesOnRepeat         flaw = "changes location on repeat"
	keepsOldRules         flaw = "keeps old rules"
	ignoresRules          flaw = "ignores rules"
	letsReadersWrite      flaw = "lets readers write"
	ignoresPasswords      flaw = "ignores passwords"
	writesReadOnly        flaw = "writes read-only"
	oneExportPerReplica   flaw = "one export per replica"
	servesOldestSyncPoint flaw = "serves oldest sync point"
	listsInAnyOrder       flaw = "lists in any order"
	failsOnAbsent         flaw = "fails on absent"
	finishesUploads       flaw = "finishes uploads"
	ignoresGuard          flaw = "ignores guard"
	forgetsFence          flaw = "forgets fence"
	fencesEverything      flaw = "fences everything"
	overfills             flaw = "overfills"
	leavesStaging         flaw = "leaves staging"
	followsLinks          flaw = "follows links"
	ignoresQuiesce        flaw = "ignores quiesce"
	quiescesForever       flaw = "quiesces forever"
)

// fakeExporter is an in-process exporter with at most one flaw. The URL of a location is the ID of
// its export.
type fakeExporter struct {
	flaw  flaw
	guard drivers.Guard

	mu      sync.Mutex
	served  map[drivers.ExportID]drivers.ExportSpec
	fences  map[cairn.ReplicaID]uint64
	exports int
	writes  sync.RWMutex // write-locked while the exporter is quiesced
}

func (p *fakeExporter) exportKey(id drivers.ExportID) drivers.ExportID {
	if p.flaw == oneExportPerReplica {
		id.Snapshot = ""
	}
	return id
}

// Export implements drivers.Exporter.
func (p *fakeExporter) Export(_ context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	id := p.exportKey(spec.ID)
	if spec.Epoch < p.fences[id.Replica] && p.flaw != forgetsFence {
		return nil, cairn.ErrStale
	}
	if p.flaw == keepsOldRules {
		spec.Rules = append(spec.Rules, p.served[id].Rules...)
	}
	p.served[id] = spec
	p.exports++
	url := string(id.Replica) + "/" + string(id.Snapshot)
	if spec.Standby {
		url = string(id.Replica) + "/" + standby
	}
	if p.flaw == movesOnRepeat {
		url += fmt.Sprintf("?%d", p.exports)
	}
	return []cairn.ExportLocation{{URL: url, ReadOnly: spec.ReadOnly}}, nil
}

// standby is the path element under which a standby replica's snapshots are served.
const standby = "standby"

// InUse implements drivers.StandbyServer.
func (p *fakeExporter) InUse(context.Context, drivers.ExportID) (bool, error) { return false, nil }

// servedStandbySnapshot returns the snapshot that serves reads of a standby replica.
func (p *fakeExporter) servedStandbySnapshot(replica cairn.ReplicaID) (latest cairn.SnapshotID) {
	for id, spec := range p.served {
		if id.Replica == replica && spec.Standby && (latest == "" || id.Snapshot > latest != (p.flaw == servesOldestSyncPoint)) {
			latest = id.Snapshot
		}
	}
	return latest
}

// Unexport implements drivers.Exporter.
func (p *fakeExporter) Unexport(_ context.Context, id drivers.ExportID) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.served[p.exportKey(id)]; !ok && p.flaw == failsOnAbsent {
		return cairn.ErrNotFound
	}
	delete(p.served, p.exportKey(id))
	return nil
}

// Exports implements drivers.Exporter.
func (p *fakeExporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var list []drivers.ExportSpec
	for _, spec := range p.served {
		list = append(list, spec)
	}
	slices.SortFunc(list, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	if p.flaw == listsInAnyOrder {
		slices.Reverse(list)
	}
	return list, nil
}

// Fence implements drivers.Exporter.
func (p *fakeExporter) Fence(_ context.Context, id cairn.ReplicaID, below uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flaw == fencesEverything {
		clear(p.served)
	}
	p.fences[id] = below
	return nil
}

// Quiesce implements drivers.Quiescer.
func (p *fakeExporter) Quiesce(ctx context.Context, id drivers.ExportID) (func(), error) {
	if _, err := p.lookUpExport(cairn.ExportLocation{URL: string(id.Replica) + "/"}); err != nil || p.flaw == ignoresQuiesce {
		return func() {}, nil
	}
	p.writes.Lock()
	resume := sync.OnceFunc(p.writes.Unlock)
	if p.flaw != quiescesForever {
		context.AfterFunc(ctx, resume)
	}
	return resume, nil
}

func (p *fakeExporter) lookUpExport(at cairn.ExportLocation) (drivers.ExportSpec, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	path, _, _ := strings.Cut(at.URL, "?")
	replica, snapshot, _ := strings.Cut(path, "/")
	if snapshot == standby {
		if snapshot = string(p.servedStandbySnapshot(cairn.ReplicaID(replica))); snapshot == "" {
			return drivers.ExportSpec{}, cairn.ErrNotFound
		}
	}
	spec, ok := p.served[drivers.ExportID{Replica: cairn.ReplicaID(replica), Snapshot: cairn.SnapshotID(snapshot)}]
	if !ok {
		return drivers.ExportSpec{}, cairn.ErrNotFound
	}
	return spec, nil
}

// authorizeRequest checks a request against the guard, the fence and the access rules.
func (p *fakeExporter) authorizeRequest(at cairn.ExportLocation, as Identity, write bool) (drivers.ExportSpec, error) {
	spec, err := p.lookUpExport(at)
	if err != nil {
		return spec, err
	}
	if err := p.guard.Check(spec.ID.Replica, spec.Epoch); err != nil && p.flaw != ignoresGuard {
		return spec, err
	}
	p.mu.Lock()
	fenced := spec.Epoch < p.fences[spec.ID.Replica] && p.flaw != forgetsFence
	p.mu.Unlock()
	switch {
	case write && fenced:
		return spec, cairn.ErrStale
	case write && (spec.ReadOnly || spec.ID.Snapshot != "") && p.flaw != writesReadOnly:
		return spec, cairn.ErrDenied
	case p.flaw == ignoresRules || slices.ContainsFunc(spec.Rules, func(r cairn.AccessRule) bool { return p.ruleAllows(r, as, write) }):
		return spec, nil
	}
	return spec, cairn.ErrDenied
}

func (p *fakeExporter) ruleAllows(rule cairn.AccessRule, as Identity, write bool) bool {
	if write && rule.Level != cairn.AccessRW && p.flaw != letsReadersWrite {
		return false
	}
	if rule.Kind == cairn.AccessUser {
		return rule.Who == as.User && (p.flaw == ignoresPasswords || rule.Secret.Matches(as.Password))
	}
	network, err := netip.ParsePrefix(rule.Who)
	return err == nil && network.Contains(as.From)
}

// writeViaStaging writes a file in the staging directory and renames it into place.
func (p *fakeExporter) writeViaStaging(spec drivers.ExportSpec, name string, data []byte) error {
	p.writes.RLock()
	defer p.writes.RUnlock()
	staged, path := filepath.Join(spec.Staging, name), filepath.Join(spec.Root, name)
	if p.flaw == followsLinks {
		return os.WriteFile(path, data, 0o644)
	}
	if err := os.WriteFile(staged, data, 0o644); err != nil {
		return err
	}
	if used, err := usedBytesExcept(spec.Root, name); err != nil {
		return err
	} else if spec.EnforceSize && used+int64(len(data)) > spec.Size && p.flaw != overfills {
		if p.flaw != leavesStaging {
			return errors.Join(cairn.ErrNoSpace, os.Remove(staged))
		}
		return cairn.ErrNoSpace
	}
	return os.Rename(staged, path)
}

func usedBytesExcept(root, name string) (used int64, err error) {
	entries, err := os.ReadDir(root)
	for _, entry := range entries {
		if info, infoErr := entry.Info(); infoErr == nil && entry.Name() != name && info.Mode().IsRegular() {
			used += info.Size()
		}
	}
	return used, err
}

// fakeClient is a Client of fakeExporter.
type fakeClient struct {
	p  *fakeExporter
	as Identity
}

// Read implements Client.
func (c fakeClient) Read(_ context.Context, at cairn.ExportLocation, name string) ([]byte, error) {
	spec, err := c.p.authorizeRequest(at, c.as, false)
	if err != nil {
		return nil, err
	}
	path := filepath.Join(spec.Root, name)
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() && c.p.flaw != followsLinks {
		return nil, cairn.ErrDenied
	}
	return os.ReadFile(path)
}

// Write implements Client.
func (c fakeClient) Write(ctx context.Context, at cairn.ExportLocation, name string, data []byte) error {
	w, err := c.Begin(ctx, at, name, data)
	if err != nil {
		return err
	}
	return w.Close()
}

// Begin implements Client.
func (c fakeClient) Begin(_ context.Context, at cairn.ExportLocation, name string, first []byte) (io.WriteCloser, error) {
	spec, err := c.p.authorizeRequest(at, c.as, true)
	if err != nil {
		return nil, err
	}
	return &fakeUpload{c: c, at: at, spec: spec, name: name, Buffer: *bytes.NewBuffer(slices.Clone(first))}, nil
}

type fakeUpload struct {
	bytes.Buffer
	c    fakeClient
	at   cairn.ExportLocation
	spec drivers.ExportSpec
	name string
}

// Close authorizes the write again and then commits it.
func (u *fakeUpload) Close() error {
	if _, err := u.c.p.authorizeRequest(u.at, u.c.as, true); err != nil && u.c.p.flaw != finishesUploads {
		return err
	}
	return u.c.p.writeViaStaging(u.spec, u.name, u.Bytes())
}
