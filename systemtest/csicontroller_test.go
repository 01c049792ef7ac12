package systemtest

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestCSIRejectsBadClaims(t *testing.T) {
	t.Parallel()
	s := startCluster(t, 1).startCSI()
	s.mustRun(nil, "quota", "set", csiProject, "--size", "1GiB")
	for name, test := range map[string]struct {
		class      string
		mode       csi.VolumeCapability_AccessMode_Mode
		fileSystem string
		mib        int64
		code       codes.Code
		text       string
	}{
		"unknown parameter":       {"replica=2", csitest.SingleNode, "", 1, codes.InvalidArgument, `"replica": is unknown; the parameters are type, replicas`},
		"replicas as a word":      {"replicas=two", csitest.SingleNode, "", 1, codes.InvalidArgument, "want a number"},
		"too many replicas":       {"replicas=99", csitest.SingleNode, "", 1, codes.InvalidArgument, "want 1 to 8"},
		"too few nodes":           {"type=mirrored", csitest.SingleNode, "", 1, codes.FailedPrecondition, "need 3 nodes"},
		"unknown type":            {"type=gold", csitest.SingleNode, "", 1, codes.NotFound, `type "gold"`},
		"type for shares":         {"type=default", csitest.SingleNode, "", 1, codes.InvalidArgument, "is for file shares"},
		"unknown zone":            {"zone=mars", csitest.SingleNode, "", 1, codes.InvalidArgument, "not in mars"},
		"WebDAV":                  {"protocol=webdav", csitest.SingleNode, "", 1, codes.InvalidArgument, "cannot be used by pods"},
		"owner of a volume":       {"uid=1000", csitest.SingleNode, "", 1, codes.InvalidArgument, "set fsGroup"},
		"mode in letters":         {"mode=rwx", csitest.SingleNode, "", 1, codes.InvalidArgument, "octal"},
		"unknown file system":     {"", csitest.SingleNode, "btrfs", 1, codes.InvalidArgument, "use ext4 or xfs"},
		"unknown access mode":     {"", 99, "", 1, codes.InvalidArgument, "access mode 99"},
		"shared file system":      {"", csitest.ReadWriteMany, "", 1, codes.InvalidArgument, "protocol nfs or smb"},
		"shared raw device":       {"", csitest.ReadWriteMany, "block", 1, codes.InvalidArgument, "multiattach=true"},
		"raw device over NFS":     {"protocol=nfs", csitest.SingleNode, "block", 1, codes.InvalidArgument, "volume mode Block"},
		"beyond the quota":        {"", csitest.SingleNode, "", 2048, codes.ResourceExhausted, "quota"},
		"beyond the largest size": {"", csitest.SingleNode, "", 1<<43 - 1, codes.OutOfRange, "size"},
	} {
		t.Run(name, func(t *testing.T) {
			claim := csitest.Claim{Name: "claim", MiB: test.mib, Capability: csitest.Capability(test.mode, test.fileSystem), Class: unreplicated()}
			if key, value, ok := strings.Cut(test.class, "="); ok {
				claim.Class[key] = value
			}
			_, err := s.CreateVolume(t.Context(), claim.Request())
			csitest.ExpectError(t, err, test.code, test.text)
		})
	}
	if names := s.volumeNames(); len(names) > 0 {
		t.Errorf("rejected claims have created %v", names)
	}

	var foreign cairnv1.Share
	s.mustRun(&foreign, "volume", "create", "foreign", "--size", "1MiB")
	for _, handle := range []string{foreign.GetId(), "volume/foreign"} {
		_, err := s.ControllerGetVolume(t.Context(), &csi.ControllerGetVolumeRequest{VolumeId: handle})
		csitest.ExpectError(t, err, codes.NotFound, "not found")
		s.Delete(csitest.Volume{ID: handle})
	}
	s.mustRun(nil, "volume", "show", "foreign")
}

func TestCSIDeletesInAnyOrder(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s := startCluster(t, 1).startCSI()
		node := s.StartNode("web1")
		expectData := func(v csitest.Volume) {
			t.Helper()
			csitest.ExpectFile(t, node.Mount(v), "data")
			node.Unmount(v)
		}
		for _, order := range []string{"vsc", "vcs", "svc", "scv", "cvs", "csv"} { // volume, snapshot, clone
			volume := s.Create(newClaim(order, "block", 4))
			csitest.Must(t, csitest.WriteFile(node.Mount(volume), "data"))
			node.Unmount(volume)
			restore := newClaim(order+"-clone", "block", 4)
			restore.Snapshot = s.Snapshot(volume, order)
			clone := s.Create(restore)
			for i, kind := range order {
				switch kind {
				case 'v':
					s.Delete(volume)
					csitest.ExpectError(t, node.Attach(volume), codes.NotFound, "")
				case 'c':
					s.Delete(clone)
				case 's':
					_, err := s.DeleteSnapshot(t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: restore.Snapshot})
					csitest.Must(t, err)
				}
				for _, remaining := range order[i+1:] {
					v := map[rune]csitest.Volume{'v': volume, 'c': clone}[remaining]
					if remaining == 's' {
						restore.Name = fmt.Sprint(order, i)
						v = s.Create(restore)
					}
					if expectData(v); remaining == 's' {
						s.Delete(v)
					}
				}
			}
			if names := s.volumeNames(); len(names) > 0 {
				t.Fatalf("order %s leaves %v", order, names)
			}
		}
	})
}

func TestCSIGroupSnapshots(t *testing.T) {
	t.Parallel()
	s, ctx := startCluster(t, 1).startCSI(), t.Context()
	a, b, c := s.Create(newClaim("a", "block", 4)), s.Create(newClaim("b", "block", 4)), s.Create(newClaim("c", "block", 4))
	take := func(name string, volumes ...string) (*csi.VolumeGroupSnapshot, error) {
		created, err := s.CreateVolumeGroupSnapshot(ctx, &csi.CreateVolumeGroupSnapshotRequest{Name: name, SourceVolumeIds: volumes})
		return created.GetGroupSnapshot(), err
	}
	// This is what a controller leaves if it is killed before it takes the snapshot.
	_, err := s.admin().Groups().CreateGroup(ctx, &cairnv1.CreateGroupRequest{
		Project: csiProject, Name: "first", Members: []string{a.ID, b.ID}, Metadata: map[string]string{"csi:purpose": "group snapshot"},
	})
	first, firstErr := take("first", a.ID, b.ID)
	again, againErr := take("first", b.ID, a.ID)
	overlapping, overlappingErr := take("second", b.ID, c.ID)
	csitest.Must(t, errors.Join(err, firstErr, againErr, overlappingErr))
	if again.GetGroupSnapshotId() != first.GetGroupSnapshotId() || len(first.GetSnapshots()) != 2 || !first.GetSnapshots()[1].GetReadyToUse() {
		t.Errorf("took %v, and then %v", first, again)
	}
	_, err = take("first", a.ID, c.ID)
	csitest.ExpectError(t, err, codes.AlreadyExists, "with other volumes")

	for _, v := range []csitest.Volume{a, b, c} {
		s.Delete(v)
	}
	restored := newClaim("restored", "block", 4)
	restored.Snapshot = first.GetSnapshots()[0].GetSnapshotId()
	s.Create(restored)
	for _, group := range []*csi.VolumeGroupSnapshot{first, first, overlapping} {
		_, err := s.DeleteVolumeGroupSnapshot(ctx, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: group.GetGroupSnapshotId()})
		csitest.Must(t, err)
	}
	groups, err := s.admin().Groups().ListGroups(ctx, &cairnv1.ListGroupsRequest{Project: csiProject})
	if names := s.volumeNames(); err != nil || len(groups.GetGroups()) > 0 || !slices.Equal(names, []string{"restored"}) {
		t.Errorf("volumes %v and groups %v remain: %v", names, groups, err)
	}
}

func TestCSIPlacesAndModifiesVolumes(t *testing.T) {
	t.Parallel()
	s, ctx := startCluster(t, 3).startCSI(), t.Context()
	zones := []string{"zone-n1", "zone-n2", "elsewhere"}
	for _, zone := range zones {
		s.StartNode("in-"+zone, "--zone", zone)
	}
	topologies := func(zones ...string) (all []*csi.Topology) {
		for _, zone := range zones {
			all = append(all, &csi.Topology{Segments: map[string]string{"topology.kubernetes.io/zone": zone}})
		}
		return all
	}
	for name, test := range map[string]struct {
		typeName, preferred string
		allowed             []string
		wantZone            string
		wantRestricted      int
	}{
		"pod-zone":     {"volume", "zone-n2", zones, "zone-n2", 0},
		"one-zone":     {"volume", "zone-n1", zones[:1], "zone-n1", 1},
		"no-pool-here": {"volume", "elsewhere", zones[1:], "", 2},
		"mirrored":     {"mirrored", "zone-n2", zones, "", 0},
		"local":        {"local", "zone-n2", zones, "zone-n2", 0},
	} {
		request := newClaim(name, "", 4).Request()
		request.Parameters = map[string]string{"type": test.typeName, "csi.storage.k8s.io/pvc/name": name, "csi.storage.k8s.io/pvc/namespace": "shop"}
		request.AccessibilityRequirements = &csi.TopologyRequirement{Requisite: topologies(test.allowed...), Preferred: topologies(test.preferred)}
		created, err := s.CreateVolume(ctx, request)
		csitest.Must(t, err)
		share := s.show(csitest.Volume{ID: created.GetVolume().GetVolumeId()})
		if len(created.GetVolume().GetAccessibleTopology()) != test.wantRestricted || test.wantZone != "" && share.GetZone() != test.wantZone {
			t.Errorf("%s: is in %s, and accessible from %v", name, share.GetZone(), created.GetVolume().GetAccessibleTopology())
		}
		if want := map[string]string{"csi:claim": name, "csi:namespace": "shop", "csi:state": "new"}; !maps.Equal(share.GetMetadata(), want) {
			t.Errorf("%s: has the metadata %v, want %v", name, share.GetMetadata(), want)
		}
	}

	capacity := func(class map[string]string) int64 {
		response, err := s.GetCapacity(ctx, &csi.GetCapacityRequest{Parameters: class})
		csitest.Must(t, err)
		return response.GetAvailableCapacity()
	}
	single, mirrored := capacity(unreplicated()), capacity(nil)
	v := s.Create(newClaim("db", "", 64))
	if used := single - capacity(unreplicated()); used != 64<<20 || mirrored == 0 || mirrored > single/3 {
		t.Errorf("capacity is %d, and %d for three replicas; a volume of 64 MiB uses %d", single, mirrored, used)
	}

	for _, step := range []struct {
		typeName, replicas string
		want               int
		code               codes.Code
	}{{"mirrored", "2", 2, codes.OK}, {"mirrored", "5", 2, codes.InvalidArgument}, {"mirrored", "3", 3, codes.OK}, {"mirrored", "2", 2, codes.OK}, {"volume", "1", 1, codes.OK}} {
		csitest.Eventually(t, func() error {
			_, err := s.ControllerModifyVolume(ctx, &csi.ControllerModifyVolumeRequest{
				VolumeId: v.ID, MutableParameters: map[string]string{"type": step.typeName, "replicas": step.replicas},
			})
			if status.Code(err) != step.code {
				return fmt.Errorf("step %v: %w", step, err)
			}
			return nil
		})
		csitest.Eventually(t, func() error {
			if share := s.show(v); share.GetType() != step.typeName || len(share.GetReplicas()) != step.want {
				return fmt.Errorf("step %v: has type %s and %d replicas", step, share.GetType(), len(share.GetReplicas()))
			}
			return nil
		})
	}

	// Only the number changes while a volume lacks replicas.
	s.mustRun(nil, "volume", "set", v.ID, "--replicas", "8")
	_, err := s.ControllerModifyVolume(ctx, &csi.ControllerModifyVolumeRequest{VolumeId: v.ID, MutableParameters: map[string]string{"replicas": "5"}})
	if desired := s.show(v).GetDesiredReplicas(); err != nil || desired != 5 {
		t.Errorf("a degraded volume should have %d replicas, want 5: %v", desired, err)
	}

	s.mustRun(nil, "user", "delete", "kubernetes")
	csitest.Eventually(t, func() error {
		if _, err := s.ListVolumes(ctx, &csi.ListVolumesRequest{}); !strings.Contains(fmt.Sprint(err), "into the driver's Secret") {
			return fmt.Errorf("with a revoked certificate: %w", err)
		}
		return nil
	})
	s.createCSIUser()
	csitest.Eventually(t, func() error {
		_, err := s.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: v.ID})
		return err
	})
}

func TestCSIRulesFollowNodes(t *testing.T) {
	t.Parallel()
	s := startNFSCluster(t).startCSI()
	v := s.Create(csitest.Claim{Name: "shared", MiB: 64, Capability: csitest.Capability(csitest.ReadWriteMany, ""), Class: map[string]string{"protocol": "nfs"}})
	s.mustRun(nil, "access", "allow", v.ID, "ip", "192.0.2.9", "ro")
	web1, web2 := s.StartNode("web1", "--address", "192.0.2.1,2001:db8::1"), s.StartNode("web2", "--address", "192.0.2.2,192.0.2.9")
	expect := func(rules, nodes string) {
		t.Helper()
		listed, err := s.admin().Access().ListAccess(t.Context(), &cairnv1.ListAccessRequest{Target: &cairnv1.AccessTarget{Share: v.ID}})
		volume, getErr := s.ControllerGetVolume(t.Context(), &csi.ControllerGetVolumeRequest{VolumeId: v.ID})
		csitest.Must(t, errors.Join(err, getErr))
		var got []string
		for _, rule := range listed.GetRules() {
			got = append(got, strings.Split(rule.GetWho(), "/")[0]+"="+rule.GetLevel())
		}
		if published := strings.Join(volume.GetStatus().GetPublishedNodeIds(), " "); strings.Join(got, " ") != rules || published != nodes {
			t.Errorf("rules %v for nodes %q, want %s for %q", got, published, rules, nodes)
		}
	}
	csitest.Must(t, errors.Join(web1.Attach(v), web1.Attach(v), web2.Attach(v)))
	expect("192.0.2.1=rw 192.0.2.2=rw 192.0.2.9=ro 2001:db8::1=rw", "web1 web2")
	successor := s.StartNode("web3", "--address", "192.0.2.1")
	csitest.ExpectError(t, successor.Attach(v), codes.FailedPrecondition, "in use by node web1")
	csitest.Must(t, errors.Join(web1.Detach(v), web1.Detach(v), web2.Detach(v), successor.Attach(v)))
	expect("192.0.2.1=rw 192.0.2.9=ro", "web3")

	// The node returns with another address. The attacher publishes again what is not listed.
	successor.Kill()
	moved := s.StartNode("web3", "--address", "192.0.2.3")
	expect("192.0.2.1=rw 192.0.2.9=ro", "")
	csitest.Must(t, errors.Join(web1.Attach(v), moved.Attach(v)))
	expect("192.0.2.1=rw 192.0.2.3=rw 192.0.2.9=ro 2001:db8::1=rw", "web1 web3")
}

func TestCSILeavesZoneOpenForStandbys(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	// The pod's zone has two nodes, so both replicas would fit into it.
	c := newClusterWithConfig(t, local.Config{Executable: binary, Zones: 2})
	c.mustSucceed(c.Start(t.Context(), 3))
	s := c.startCSI()
	for _, test := range []struct {
		name, replicas string
		zones          int
	}{
		// The cluster stores a built-in type with its first volume.
		{"built-in-type", "", 0},
		{"stored-type", "", 0},
		{"one-replica", "1", 1},
	} {
		request := newClaim(test.name, "", 4).Request()
		request.Parameters = map[string]string{"type": "replicated-volume"}
		if test.replicas != "" {
			request.Parameters["replicas"] = test.replicas
		}
		request.AccessibilityRequirements = &csi.TopologyRequirement{Preferred: []*csi.Topology{{Segments: map[string]string{"topology.kubernetes.io/zone": "zone-1"}}}}
		created, err := s.CreateVolume(t.Context(), request)
		csitest.Must(t, err)
		if zones := s.show(csitest.Volume{ID: created.GetVolume().GetVolumeId()}).GetAllowedZones(); len(zones) != test.zones {
			t.Errorf("%s: is restricted to the zones %v, want %d", test.name, zones, test.zones)
		}
	}
}
