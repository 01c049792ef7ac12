package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mountingPool is a dir pool whose snapshot is reachable only while it is open, as on LVM.
type mountingPool struct {
	*dir.Pool
	snapshots, mountPoint string
}

func (p *mountingPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := p.Pool.Stat(ctx, id)
	for i, s := range object.Snapshots {
		p.snapshots, object.Snapshots[i].Root = filepath.Dir(s.Root), filepath.Join(p.mountPoint, filepath.Base(s.Root))
	}
	return object, err
}

func (p *mountingPool) OpenSnapshot(context.Context, cairn.ReplicaID, cairn.SnapshotID) error {
	return os.Symlink(p.snapshots, p.mountPoint)
}

func (p *mountingPool) CloseSnapshot(ctx context.Context, _ cairn.ReplicaID, _ cairn.SnapshotID) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return os.Remove(p.mountPoint)
}

// testState is the state of a cluster with the nodes n1 and n2. The share docs has the replicas
// r-n1, which is active, and r-n2. Both have the snapshot s.
type testState struct {
	*fsm.Machine
	t *testing.T
}

func (s testState) ReadView(context.Context) (*fsm.View, error) { return s.View(), nil }

func (s testState) apply(command fsm.Command) {
	s.t.Helper()
	must(s.t, s.Apply(s.View().Index()+1, fsm.Encode(fsm.Meta{At: 1}, command)).Err)
}

func newTestState(t *testing.T, protocol cairn.Protocol) testState {
	s := testState{fsm.New(), t}
	s.apply(&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: "00"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}})
	create := &fsm.CreateShare{Share: cairn.Share{ID: "docs", Project: "p", Name: "docs", Format: cairn.FormatFiles, Protocol: protocol, Type: "twin", Size: 1 << 30}}
	for _, node := range []cairn.NodeID{"n1", "n2"} {
		hash, pool := make([]byte, 32), cairn.MakePoolID(node, "p")
		s.apply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(node), Node: node, Name: string(node), SecretHash: hash, ExpiresAt: 2}})
		s.apply(&fsm.ConsumeJoinToken{ID: cairn.TokenID(node), SecretHash: hash, KeyHash: hash})
		s.apply(&fsm.RegisterNode{Node: cairn.Node{ID: node, Name: string(node), Address: string(node) + ":1", CommandVersion: fsm.CurrentVersion}})
		s.apply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{{
			ID: pool, Node: node, Name: "p", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
			Capabilities: []cairn.Capability{cairn.CapLiveSnapshot, cairn.CapReplicate, cairn.CapSnapshot}, Protocols: []cairn.Protocol{protocol},
		}}})
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID("r-" + node), Pool: pool})
	}
	s.apply(&fsm.CreateType{Type: cairn.ShareType{Name: "twin", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Snapshots: true, MountSnapshots: true}})
	s.apply(create)
	report := func(snapshots ...fsm.SnapshotHave) {
		for _, placed := range create.Replicas {
			r := s.View().Replica(placed.ID)
			s.apply(&fsm.ReportReplica{
				Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Snapshots: snapshots,
				Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size, InSync: r.Role != cairn.RoleActive},
			})
		}
	}
	report()
	s.apply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "docs", Name: "s"}})
	report(fsm.SnapshotHave{Snapshot: "s", Have: cairn.Present})
	return s
}

// openMountingPool returns a node's pool, in which the snapshot has a file of two parts.
func openMountingPool(t *testing.T, node cairn.NodeID, replica cairn.ReplicaID) (pools.Set, *mountingPool) {
	pool := &mountingPool{mountPoint: filepath.Join(t.TempDir(), "mount")}
	path := t.TempDir()
	set, err := pools.Open(t.Context(), node, t.TempDir(), []pools.Config{{
		Name: "p", Driver: "dir", Path: path,
		Open: func(ctx context.Context, id cairn.PoolID, _ bool) (_ drivers.Pool, err error) {
			pool.Pool, err = dir.Open(ctx, dir.Config{Path: path, PoolID: id})
			return pool, err
		},
	}}, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { must(t, set.Close()) })
	must(t, err)
	object, err := pool.Create(t.Context(), drivers.CreateSpec{ID: replica, Epoch: 1, Size: 1 << 20})
	must(t, err)
	must(t, os.WriteFile(filepath.Join(object.Root, "file"), make([]byte, partSize+1), 0o600))
	_, err = pool.CreateSnapshot(t.Context(), replica, 1, "s")
	must(t, err)
	return set, pool
}

func TestReadUnmountsSnapshotUnlessExported(t *testing.T) {
	allow := &fsm.AllowAccess{Rule: cairn.AccessRule{ID: "a", Share: "docs", Snapshot: "s", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRO}}
	for _, test := range []struct {
		name                    string
		protocol                cairn.Protocol
		node                    cairn.NodeID
		path                    string
		during                  fsm.Command // applied after the first part
		isCanceled, wantMounted bool
		want                    error
	}{
		{name: "complete", protocol: cairn.ProtocolWebDAV, node: "n1", path: "file"},
		{name: "missing", protocol: cairn.ProtocolWebDAV, node: "n1", path: "missing", want: cairn.ErrNotFound},
		{name: "canceled", protocol: cairn.ProtocolWebDAV, node: "n1", path: "file", isCanceled: true, want: context.Canceled},
		{name: "deleted", protocol: cairn.ProtocolWebDAV, node: "n1", path: "file", during: &fsm.DeleteSnapshot{ID: "s"}, want: cairn.ErrPrecondition},
		{name: "access rule", protocol: cairn.ProtocolWebDAV, node: "n1", path: "file", during: allow, wantMounted: true},
		{name: "previous version", protocol: cairn.ProtocolSMB, node: "n1", path: "file", wantMounted: true},
		{name: "standby of a previous version", protocol: cairn.ProtocolSMB, node: "n2", path: "file"},
	} {
		t.Run(test.name, func(t *testing.T) {
			state, replica := newTestState(t, test.protocol), cairn.ReplicaID("r-"+test.node)
			set, pool := openMountingPool(t, test.node, replica)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			at := &peerv1.FileLocation{Replica: string(replica), Snapshot: "s", Path: []byte(test.path)}
			err := NewFiles(set, state, nil, test.node).Read(ctx, test.node, at, func(part *pb.ReadSnapshotFileResponse) error {
				if part.GetFile() == nil && test.want != nil {
					t.Error("a read that must fail has sent its last part")
				}
				if part.GetFile() != nil && test.during != nil {
					state.apply(test.during)
				}
				if test.isCanceled {
					cancel()
				}
				return ctx.Err()
			})
			if !errors.Is(err, test.want) {
				t.Errorf("got %v, want %v", err, test.want)
			}
			if _, err := os.Lstat(pool.mountPoint); (err == nil) != test.wantMounted {
				t.Errorf("mount point: %v, want mounted: %t", err, test.wantMounted)
			}
		})
	}
}

func openTempTree(t *testing.T) (string, *tree.Dir) {
	path := t.TempDir()
	root, err := tree.Open(unix.AT_FDCWD, path)
	must(t, err)
	t.Cleanup(root.Release)
	return path, root
}

// TestListDirectoryPages lists more names than one read returns, and more bytes than one page holds.
func TestListDirectoryPages(t *testing.T) {
	path, root := openTempTree(t)
	var want, got []string
	for i := range namesPerRead + 10 {
		name, target := fmt.Sprintf("%05d", i), "short"
		if i < 1000 {
			target = strings.Repeat("x", 4000)
		}
		must(t, os.Symlink(target, filepath.Join(path, name)))
		want = append(want, name)
	}
	for after, hasMore := "", true; hasMore; after = got[len(got)-1] {
		page, err := listDirectory(t.Context(), root, "", after, 1000)
		must(t, err)
		if n, size := len(page.GetFiles()), proto.Size(page); n == 0 || n > 1000 || size > maxPageBytes+4*n {
			t.Fatalf("the page after %q has %d entries in %d bytes", after, n, size)
		}
		for _, file := range page.GetFiles() {
			got = append(got, string(file.GetName()))
		}
		hasMore = page.GetHasMore()
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %d names, want %d in order", len(got), len(want))
	}
}

func TestSpecialFilesAreNotOpened(t *testing.T) {
	for name, mode := range map[string]uint32{"fifo": unix.S_IFIFO, "socket": unix.S_IFSOCK, "device": unix.S_IFCHR} {
		t.Run(name, func(t *testing.T) {
			path, root := openTempTree(t)
			must(t, unix.Mknod(filepath.Join(path, "entry"), mode|0o600, 0)) // Device 0:0 needs no privileges.
			if _, _, err := openRegularFile(root, "entry"); !errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), "is a "+name) {
				t.Errorf("got %v", err)
			}
		})
	}
}
