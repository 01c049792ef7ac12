package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
)

// cluster is a real state machine without Raft, and the node n1 with a real repository. Its replicas
// are directories.
type cluster struct {
	*fsm.Machine
	t     *testing.T
	mu    sync.Mutex
	dir   string
	r     *Repository
	owner *owner
	// failedReads is the number of linearizable reads that will fail for lack of a quorum.
	failedReads atomic.Int32
}

func newCluster(t *testing.T, shares ...cairn.ShareID) *cluster {
	c := &cluster{Machine: fsm.New(), t: t, dir: t.TempDir(), r: newRepository(t)}
	c.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	c.owner = c.addNode("n1")
	c.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{{
		ID: "n1/data", Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
		Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapRevert, cairn.CapSnapshot},
	}}})
	for _, id := range shares {
		c.mustApply(creationOf(id))
		c.reportPresent(id)
		c.mustApply(&fsm.PlanBackups{Share: id, Plan: cairn.BackupPlan{When: "1d", Keep: "1", Repository: c.r.Name}})
		c.change(id)
	}
	var err error
	c.r, err = c.owner.store.openShared(t.Context(), c.r.Name, nil)
	must(t, err)
	return c
}

func creationOf(id cairn.ShareID) *fsm.CreateShare {
	return &fsm.CreateShare{
		Share:    cairn.Share{ID: id, Project: cairn.DefaultProject, Name: string(id), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20},
		Replicas: []fsm.Placement{{ID: cairn.ReplicaID("r-" + id), Pool: "n1/data"}},
	}
}

func (c *cluster) reportPresent(id cairn.ShareID) {
	r := c.View().Replica(c.View().Share(id).Active)
	have := cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: true, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}}}
	c.mustApply(&fsm.ReportReplica{Node: "n1", Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
}

func (c *cluster) addNode(id cairn.NodeID) *owner {
	if hash := make([]byte, 32); c.owner != nil {
		c.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "k", Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}})
		c.mustApply(&fsm.ConsumeJoinToken{ID: "k", SecretHash: hash, KeyHash: hash})
	}
	c.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "127.0.0.1:" + string(id[1:]), CommandVersion: fsm.CurrentVersion}})
	return &owner{key: c.r.key(), store: &Store{
		Repositories: map[string]Repository{c.r.Name: *c.r}, Replicas: c, Logger: slog.New(slog.DiscardHandler),
		Maintenance: &Maintenance{Self: id, Member: c, WakeSchedules: func() {}},
	}}
}

func (c *cluster) ReadView(context.Context) (*fsm.View, error) {
	if c.failedReads.Add(-1) >= 0 {
		return nil, cairn.ErrUnavailable
	}
	return c.View(), nil
}

func (c *cluster) LeaseValid() bool { return true }

func (c *cluster) Apply(_ context.Context, meta fsm.Meta, command fsm.Command) (fsm.Result, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Machine.Apply(c.View().Index()+1, fsm.Encode(meta, command)), nil
}

func (c *cluster) mustApply(command fsm.Command) {
	c.t.Helper()
	result, _ := c.Apply(c.t.Context(), fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, command)
	must(c.t, result.Err)
}

func (c *cluster) ReadSnapshot(_ context.Context, id cairn.ReplicaID, read func(time.Time, string, int64) error) error {
	return read(time.Now(), filepath.Join(c.dir, string(id)), 1<<20)
}

// RestoreInto fails the test if a restore succeeds with other data than the replica has.
func (c *cluster) RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error {
	dir := c.t.TempDir()
	if err := write(ctx, drivers.Object{Root: dir}); err != nil {
		return err
	}
	want, err := os.ReadFile(filepath.Join(c.dir, string(id), "file"))
	must(c.t, err)
	if got, err := os.ReadFile(filepath.Join(dir, "file")); !bytes.Equal(got, want) {
		c.t.Errorf("the restored file differs: %v", err)
	}
	return nil
}

const fileSize = 64 << 10

func (c *cluster) change(id cairn.ShareID) {
	dir, data := filepath.Join(c.dir, "r-"+string(id)), make([]byte, fileSize)
	_, _ = rand.Read(data) // rand.Read never fails.
	must(c.t, os.MkdirAll(dir, 0o700))
	must(c.t, os.WriteFile(filepath.Join(dir, "file"), data, 0o600))
}

// savedFiles is a backup with the files that it has added to the repository.
type savedFiles struct{ id, data, tree, index, snapshot string }

func (c *cluster) backUp(id cairn.ShareID) savedFiles {
	c.t.Helper()
	list := func() []string {
		packs, _ := filepath.Glob(c.r.Location + "/data/*/*") // The patterns are valid.
		others, _ := filepath.Glob(c.r.Location + "/[is]*/*")
		return append(packs, others...)
	}
	before := list()
	b, err := c.owner.store.Save(c.t.Context(), saver.Job{Share: c.View().Share(id), Repository: c.r.Name, Planned: true})
	must(c.t, err)
	saved := savedFiles{id: b.ID}
	for _, file := range list() {
		switch kind := filepath.Base(filepath.Dir(file)); {
		case slices.Contains(before, file):
		case kind == "index":
			saved.index = file
		case kind == "snapshots":
			saved.snapshot = file
		case directorySize(c.t, file) > fileSize:
			saved.data = file
		default:
			saved.tree = file
		}
	}
	return saved
}

func (c *cluster) restore(id cairn.ShareID, backup string) error {
	_, err := c.owner.store.Restore(c.t.Context(), saver.Job{Share: c.View().Share(id), Repository: c.r.Name, Backup: backup})
	return err
}

// settle lets the owner run each step that is due, without its pauses.
func (c *cluster) settle() {
	c.t.Helper()
	for range 3 {
		for s := range c.owner.steps {
			c.owner.steps[s].notBefore = time.Time{}
		}
		for range stepCount {
			c.owner.busyAt = time.Time{}
			must(c.t, c.owner.reconcile(c.t.Context()))
		}
	}
}

func (c *cluster) update(change func(*cairn.RepositoryState)) {
	must(c.t, c.r.shared.update(c.t.Context(), change))
}

func (c *cluster) verify(depth cairn.VerifyDepth) {
	c.t.Helper()
	c.update(func(row *cairn.RepositoryState) { requestVerification(row, depth) })
	c.settle()
}

// expectCondition checks that the repository's conditions contain the text, or that it has none.
func (c *cluster) expectCondition(want string) {
	c.t.Helper()
	var got string
	for condition := range c.View().Conditions() {
		if condition.Resource.Kind == cairn.KindRepository {
			got += condition.Message
		}
	}
	if !strings.Contains(got, want) || want == "" && got != "" {
		c.t.Fatalf("conditions %q, want %q: %+v", got, want, c.r.shared.row())
	}
}

// expectBackups checks the list. "!" follows the ID of a damaged backup, and "?" that of an unverified one.
func (c *cluster) expectBackups(want ...string) {
	c.t.Helper()
	list, err := (&Service{Store: c.owner.store}).List(c.t.Context(), c.r.Name)
	must(c.t, err)
	var got []string
	for _, b := range list {
		switch {
		case b.GetDamaged():
			b.Id += "!"
		case b.GetVerifiedAt() == "":
			b.Id += "?"
		}
		got = append(got, b.GetId())
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("backups %q, want %q", got, want)
	}
}

// wrapRestic runs shell commands before each restic, which is $restic there. $bin is a directory for
// their files.
func wrapRestic(t *testing.T, commands string) (bin string) {
	program, err := tool.Find("restic")
	must(t, err)
	bin = t.TempDir()
	must(t, os.WriteFile(bin+"/restic", fmt.Appendf(nil, "#!/bin/sh\nbin=%s restic=%s\n%s\nexec $restic \"$@\"\n", bin, program, commands), 0o700))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	return bin
}

// countCalls returns a function that counts the occurrences of a text in restic's command lines.
func countCalls(t *testing.T) func(text string) int {
	bin := wrapRestic(t, `echo "$*" >>$bin/calls`)
	return func(text string) int {
		calls, err := os.ReadFile(bin + "/calls")
		must(t, err)
		return strings.Count(string(calls), text)
	}
}
