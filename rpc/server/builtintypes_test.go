package server

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestReplicatedTypesAreStoredByTheirFirstShare(t *testing.T) {
	for _, name := range []string{cairn.ReplicatedType, cairn.ReplicatedVolumeType} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes("dir", "dir", "dir")
			api, ctx := c.newUserClient("ann", cairn.UserMember, "web"), t.Context()
			countListed := func(includeBuiltIn bool) int {
				list, err := api.Types().ListTypes(ctx, &pb.ListTypesRequest{IncludeBuiltIn: includeBuiltIn})
				if err != nil {
					t.Fatal(err)
				}
				return len(slices.DeleteFunc(list.GetTypes(), func(t *pb.ShareType) bool { return t.GetName() != name }))
			}
			if stored, offered := countListed(false), countListed(true); stored != 0 || offered != 1 {
				t.Errorf("before the first use: %d stored, %d offered", stored, offered)
			}
			created, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "two", Size: gib, Type: name})
			if err != nil || len(created.GetShare().GetReplicas()) != 2 || len(created.GetNotes()) > 0 {
				t.Fatalf("default replicas: %v, %v", created, err)
			}
			if stored, offered := countListed(false), countListed(true); stored != 1 || offered != 1 || c.machine.View().Type(name).Failover != cairn.FailoverAuto {
				t.Errorf("after the first use: %d stored, %d offered", stored, offered)
			}
			created, err = api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "one", Size: gib, Type: name, Replicas: 1})
			if err != nil || !strings.Contains(strings.Join(created.GetNotes(), ""), "with one replica no node can take over") {
				t.Errorf("one replica: %v, %v", created, err)
			}
		})
	}
}

func TestOwnTypeNamedReplicatedIsRetained(t *testing.T) {
	c := newTestCluster(t, 2)
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: cairn.ReplicatedType, Format: cairn.FormatFiles}})
	created, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "docs", Size: gib, Type: cairn.ReplicatedType})
	if err != nil || len(created.GetShare().GetReplicas()) != 1 || c.machine.View().Type(cairn.ReplicatedType).Failover == cairn.FailoverAuto {
		t.Errorf("CreateShare() = %v, %v", created, err)
	}
}

// A node of an earlier release would reject the command, so every node must.
func TestReplicatedTypeWaitsForUpgrade(t *testing.T) {
	c := newTestClusterAtVersion(t, 2, fsm.BuiltInTypesVersion-1)
	_, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "docs", Size: gib, Type: cairn.ReplicatedType})
	if !errors.Is(err, cairn.ErrNotSupported) || c.machine.View().UnstoredType(cairn.ReplicatedType) != nil {
		t.Errorf("CreateShare() = %v", err)
	}
}

func TestInvalidDefaultReplicasAreRejected(t *testing.T) {
	for name, specs := range map[string]map[string]string{
		"zero":           {cairn.SpecDefaultReplicas: "0", "replication_type": "dr"},
		"too many":       {cairn.SpecDefaultReplicas: "999", "replication_type": "dr"},
		"no replication": {cairn.SpecDefaultReplicas: "2"},
	} {
		if _, err := parseShareType(&pb.ShareType{Name: "t", Specs: specs}); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDeletionOfUnusedBuiltInTypeIsExplained(t *testing.T) {
	c := newTestCluster(t, 1)
	_, err := c.adminClient().Types().DeleteType(t.Context(), &pb.DeleteTypeRequest{Name: cairn.ReplicatedType})
	c.expectError(err, cairn.ErrNotFound, "is built in")
}

func TestPlacementErrorNamesWhatIsMissing(t *testing.T) {
	c := newTestCluster(t, 1)
	for name, test := range map[string]struct {
		request        *pb.CreateShareRequest
		sentinel       error
		text, protocol string
	}{
		"nodes":    {&pb.CreateShareRequest{Size: gib, Type: cairn.ReplicatedType}, cairn.ErrNotSupported, "type replicated need 2 nodes", ""},
		"protocol": {&pb.CreateShareRequest{Size: gib, Protocol: "smb"}, cairn.ErrNotSupported, "smb is not enabled", "smb"},
		"zone":     {&pb.CreateShareRequest{Size: cairn.MaxSize, Zone: "far"}, cairn.ErrNotSupported, "no pool fits", ""},
		"space":    {&pb.CreateShareRequest{Size: cairn.MaxSize}, cairn.ErrCapacity, "no pool fits", "webdav"},
	} {
		test.request.Name = name
		_, err := c.adminClient().Shares().CreateShare(t.Context(), test.request)
		c.expectError(err, test.sentinel, test.text)
		if cause, args := cairn.CauseOf(err); cause != cairn.CauseNoPoolFits || args["protocol"] != test.protocol {
			t.Errorf("%s: cause %s %v", name, cause, args)
		}
	}
}

func TestUnservedProtocolIsExplained(t *testing.T) {
	const noQuota = "serves nothing over smb: the size of a share is not enforced there; to accept that, set smb.ignore_size = true"
	for name, test := range map[string]struct {
		isEnabled                       bool
		note, shareType, text, obstacle string
	}{
		"disabled":           {text: "smb is not enabled", obstacle: "disabled"},
		"mirrored, disabled": {shareType: cairn.MirroredShareType, text: "smb is not enabled", obstacle: "disabled"},
		"no server":          {isEnabled: true, text: "has started its server", obstacle: "not_started"},
		"no quotas":          {isEnabled: true, note: noQuota, text: "pool n1/data cannot enforce", obstacle: "size_not_enforced"},
		"the node's section": {note: noQuota, text: "ignore_size = true in the section [smb] of node n1"},
		"no xfsprogs":        {note: "no synchronous shares over smb: mkfs.xfs is missing", shareType: cairn.MirroredShareType, text: "pool n1/data: mkfs.xfs is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 1)
			api := c.adminClient()
			if test.isEnabled {
				c.mustApply(&fsm.PutSetting{Setting: cairn.Setting{Section: "smb"}})
			}
			pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
			pool.Notes = []string{test.note}
			c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
			_, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "team", Size: gib, Protocol: "smb", Type: test.shareType})
			if _, args := cairn.CauseOf(err); err == nil || !strings.Contains(err.Error(), test.text) || args["obstacle"] != test.obstacle || args["protocol"] != "smb" {
				t.Errorf("got %v, %v; want %q and the obstacle %q", err, args, test.text, test.obstacle)
			}
		})
	}
}

func TestDataFromOutsideStartsWithOneReplica(t *testing.T) {
	c := newTestCluster(t, 2)
	c.serveVolumes("dir", "dir")
	api, ctx := c.adminClient(), t.Context()
	restored, err := api.Backups().RestoreBackup(ctx, &pb.RestoreBackupRequest{
		Name: "docs", Repository: "offsite", Id: "b1", NoWait: true, Backup: &pb.Backup{Id: "b1", Share: "docs", Size: gib, Type: cairn.ReplicatedType},
	})
	c.expectNote(restored, err, "starts with one replica")
	imported, err := api.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{Name: "image", Size: gib, Type: cairn.ReplicatedVolumeType})
	c.expectNote(imported, err, "starts with one replica")
	plain, err := api.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{Name: "plain", Size: gib})
	c.expectNote(plain, err, "")
	managed, err := api.Shares().ManageShare(ctx, &pb.ManageShareRequest{Name: "found", Size: gib, Node: "n1", Pool: "data", Object: "x", Type: cairn.ReplicatedType})
	if err != nil || len(managed.GetShare().GetReplicas()) != 1 {
		t.Errorf("manage: %v, %v", managed, err)
	}
}

func TestMemberLearnsServedProtocols(t *testing.T) {
	c := newTestCluster(t, 2)
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n2").id, "data"))
	pool.Protocols, pool.Capabilities = []cairn.Protocol{cairn.ProtocolNBD}, []cairn.Capability{cairn.CapVolumeSMB}
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	list, err := c.newUserClient("ann", cairn.UserMember, "web").Types().ListTypes(t.Context(), &pb.ListTypesRequest{})
	if want := []string{"webdav", "smb", "nbd"}; err != nil || !slices.Equal(list.GetServedProtocols(), want) {
		t.Errorf("served protocols = %v, %v, want %v", list.GetServedProtocols(), err, want)
	}
}

func newLocalVolumeRequest(name string) *pb.CreateShareRequest {
	return &pb.CreateShareRequest{Name: name, Size: gib, Format: "block", Type: cairn.LocalType}
}

func TestLocalTypeHasOneReplicaWithChecksums(t *testing.T) {
	for name, create := range map[string]func(*client.Client) error{
		"create": func(api *client.Client) error {
			_, err := api.Shares().CreateShare(t.Context(), newLocalVolumeRequest("db"))
			return err
		},
		"import": func(api *client.Client) error {
			_, err := api.Volumes().ImportVolume(t.Context(), &pb.ImportVolumeRequest{Name: "db", Size: gib, Type: cairn.LocalType})
			return err
		},
		"restore": func(api *client.Client) error {
			_, err := api.Backups().RestoreBackup(t.Context(), &pb.RestoreBackupRequest{
				Name: "db", Repository: "offsite", Id: "b1", NoWait: true, Backup: &pb.Backup{Id: "b1", Share: "volume/db", Size: gib, Protocol: "nbd", Type: cairn.LocalType},
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes("dir", "dir", "dir")
			if err := create(c.adminClient()); err != nil {
				t.Fatal(err)
			}
			v := c.machine.View()
			if db := v.ShareByName("default", cairn.FormatBlock, "db"); db.Type != cairn.LocalType || v.MirrorSet(db.ID) == nil || v.CountReplicas(db) != 1 {
				t.Errorf("type %s, %d replicas, set %v", db.Type, v.CountReplicas(db), v.MirrorSet(db.ID))
			}
		})
	}
}

func TestLocalTypeWaitsForUpgrade(t *testing.T) {
	c := newTestClusterAtVersion(t, 1, 10)
	c.serveVolumes("dir")
	_, err := c.adminClient().Shares().CreateShare(t.Context(), newLocalVolumeRequest("db"))
	c.expectError(err, cairn.ErrNotSupported, "when every node is upgraded")
}
