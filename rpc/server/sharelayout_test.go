package server

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// serveNFS gives a node's pool the features "direct", "live" (snapshots) and "volume".
func (c *testCluster) serveNFS(node, features string) {
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName(node).id, "data"))
	pool.Capabilities = slices.DeleteFunc(slices.Clone(pool.Capabilities), func(c cairn.Capability) bool { return c == cairn.CapLiveSnapshot })
	if strings.Contains(features, "direct") {
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNFS}
	}
	for word, capability := range map[string]cairn.Capability{"live": cairn.CapLiveSnapshot, "volume": cairn.CapVolumeNFS} {
		if strings.Contains(features, word) {
			pool.Capabilities = append(pool.Capabilities, capability)
		}
	}
	slices.Sort(pool.Capabilities)
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
}

func TestNewShareKeepsItsType(t *testing.T) {
	for name, test := range map[string]struct {
		n1, n2, pool, shareType string
		size                    int64
		version                 uint32
		isOnVolume              bool
		wantType, note          string
	}{
		"only volumes":             {n1: "volume", isOnVolume: true, note: "can grow to 16TiB"},
		"own type, only volumes":   {n1: "volume", shareType: "plain", isOnVolume: true, note: "can grow to 16TiB"},
		"type with a volume":       {n1: "volume", shareType: cairn.LocalShareType, size: 2 * gib, isOnVolume: true, note: "can grow to 16TiB"},
		"direct, as in releases":   {n1: "direct volume", note: "change its type to local-share"},
		"type without snapshots":   {n1: "direct volume", shareType: "plain"},
		"first pool has snapshots": {n1: "direct live volume", n2: "direct volume"},
		"other pool has snapshots": {n1: "direct volume", n2: "direct live volume"},
		"named pool lacks them":    {n1: "direct volume", n2: "direct live", pool: "n1/data", note: "cannot take its snapshots"},
		"too small for a volume":   {n1: "direct volume", size: 1 << 20, note: "cannot take its snapshots"},
		"no volumes":               {n1: "direct", note: "cannot take its snapshots"},
		"before the upgrade":       {n1: "volume", version: fsm.ShareLayoutVersion - 1, isOnVolume: true, wantType: cairn.LocalShareType, note: "schedules of type default"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestClusterAtVersion(t, 2, cmp.Or(test.version, fsm.CurrentVersion))
			c.serveNFS("n1", test.n1)
			c.serveNFS("n2", test.n2)
			c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "plain", Format: cairn.FormatFiles}})
			for _, step := range []struct {
				isDryRun bool
				note     string
			}{{true, test.note}, {false, test.note}, {false, ""}} { // The last one repeats the request.
				response, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{
					Mutation: &pb.Mutation{DryRun: step.isDryRun}, Name: "team", Size: cmp.Or(test.size, gib), Protocol: "nfs", Type: test.shareType, Pool: test.pool,
				})
				c.expectNote(response, err, step.note)
			}
			v := c.machine.View()
			s := v.ShareByName("default", cairn.FormatFiles, "team")
			if s.Type != cmp.Or(test.wantType, test.shareType, cairn.DefaultType) || s.IsOnVolume != test.isOnVolume || (v.MirrorSet(s.ID) != nil) != test.isOnVolume {
				t.Errorf("got %+v", s)
			}
		})
	}
}

func TestShareStaysOnItsVolume(t *testing.T) {
	c, api := newFileServingCluster(t, "dir")
	ctx := t.Context()
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "plain", Format: cairn.FormatFiles}})
	c.createAvailableShare(api, &pb.CreateShareRequest{Name: "team", Size: gib, Protocol: "nfs", Type: cairn.LocalShareType})
	errorOf := func(_ any, err error) error { return err }
	retype := func(name string) func() error {
		return func() error {
			return errorOf(api.Shares().RetypeShare(ctx, &pb.RetypeShareRequest{Share: "team", Type: name}))
		}
	}
	addReplica := func() error { return errorOf(api.Replicas().AddReplica(ctx, &pb.AddReplicaRequest{Share: "team"})) }
	for _, step := range []struct {
		name string
		do   func() error
		err  error
	}{
		{"type without replicas", retype("plain"), nil},
		{"replica that the type forbids", addReplica, cairn.ErrNotSupported},
		{"default type", retype(cairn.DefaultType), nil},
		{"update of the type", func() error {
			return errorOf(api.Types().UpdateType(ctx, &pb.UpdateTypeRequest{Type: cairn.DefaultType, SetSpecs: map[string]string{cairn.SpecMemberPromotion: "true"}}))
		}, nil},
		{"recycle bin", func() error {
			deleted := errorOf(api.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: "team"}))
			return errors.Join(deleted, errorOf(api.Shares().RestoreShare(ctx, &pb.RestoreShareRequest{Share: "team"})))
		}, nil},
		{"replica", addReplica, nil},
		{"type that forbids the replica", retype("plain"), cairn.ErrPrecondition},
		{"mirrored type", retype(cairn.MirroredShareType), nil},
		{"back to the default type", retype(cairn.DefaultType), nil},
		{"clone", func() error {
			return errorOf(api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "copy", SourceShare: "team"}))
		}, nil},
	} {
		if err := step.do(); !errors.Is(err, step.err) {
			t.Fatalf("%s: got %v, want %v", step.name, err, step.err)
		}
		c.reconcileReplicas()
		v := c.machine.View()
		for s := range v.Shares("") {
			if !s.IsOnVolume || v.MirrorSet(s.ID) == nil {
				t.Fatalf("%s: %s has left its volume or lost its mirror set", step.name, s.Ref())
			}
		}
	}
}

func TestRetypeWithOnePoolNamesTheObstacle(t *testing.T) {
	for name, test := range map[string]struct {
		features, text string
		err            error
	}{
		"on a volume": {"volume", "restore a backup", cairn.ErrNotSupported},
		"in the pool": {"direct", "no other pool", cairn.ErrCapacity},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 1)
			c.serveNFS("n1", test.features)
			api := c.adminClient()
			c.createAvailableShare(api, &pb.CreateShareRequest{Name: "team", Size: gib, Protocol: "nfs"})
			_, err := api.Shares().RetypeShare(t.Context(), &pb.RetypeShareRequest{Share: "team", Type: "replicated"})
			if !errors.Is(err, test.err) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want %q and %v", err, test.text, test.err)
			}
		})
	}
}

func TestEndOfBackupsCausesWarning(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	api, plan := c.adminClient(), cairn.BackupPlan{When: "1d", Keep: "7", Repository: "a"}
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "safe", Format: cairn.FormatFiles, Backups: plan}})
	id := c.createShare(api, "docs", gib).GetId()
	for _, name := range []string{"safe", cairn.DefaultType} {
		response, err := api.Shares().RetypeShare(ctx, &pb.RetypeShareRequest{Share: id, Type: name})
		hasEvent := false
		for e := range c.machine.View().EventsOf("default", 0) {
			hasEvent = hasEvent || e.Kind == "backup.unplanned"
		}
		hasWarning := strings.Contains(strings.Join(response.GetTask().GetWarnings(), " "), "scheduled backups end")
		if want := name != "safe"; err != nil || hasWarning != want || hasEvent != want {
			t.Errorf("retype to %s: %v, warning %t, event %t", name, err, hasWarning, hasEvent)
		}
	}
	c.reconcileReplicas()
	c.mustApply(&fsm.PlanBackups{Share: cairn.ShareID(id), Plan: plan})
	offer, err := api.Shares().OfferShare(ctx, &pb.OfferShareRequest{Share: id})
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := api.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: offer.GetKey(), Project: "web"})
	c.expectNote(accepted, err, "scheduled backups end")
}
